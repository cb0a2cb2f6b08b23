/*-------------------------------------------------------------------------
 *
 * spill_files.h
 *	  Deletes the spill files of a logical decoding that has ended abruptly.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SPILL_FILES_H
#define OGEL_SPILL_FILES_H

extern void spill_files_install(void);

#endif							/* OGEL_SPILL_FILES_H */
