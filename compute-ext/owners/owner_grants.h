/*-------------------------------------------------------------------------
 *
 * owner_grants.h
 *	  Extensions and statistics functions that project owners may use.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_GRANTS_H
#define OGEL_OWNER_GRANTS_H

extern void owner_grants_install(void);

#endif							/* OGEL_OWNER_GRANTS_H */
