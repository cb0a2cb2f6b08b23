/*-------------------------------------------------------------------------
 *
 * read_only.h
 *	  Makes a compute on a temporary branch read-only for its clients.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_READ_ONLY_H
#define OGEL_READ_ONLY_H

extern bool ogel_read_only;

extern void read_only_define(void);
extern void read_only_install(void);

#endif							/* OGEL_READ_ONLY_H */
