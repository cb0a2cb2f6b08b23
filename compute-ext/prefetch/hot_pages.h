/*-------------------------------------------------------------------------
 *
 * hot_pages.h
 *	  The pages that a server works with, for the next one.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_HOT_PAGES_H
#define OGEL_HOT_PAGES_H

#include "relfork.h"

extern Size hot_pages_shmem_size(void);
extern void hot_pages_shmem_init(void);

/* somebody reads or adds pages of a relation */
extern void hot_pages_touched(const RelFork *key);

/* the database with the most pages of tables in the list of the server before */
extern Oid	hot_pages_database(void);

/* for the state keeper, whose latch is set when there is something to begin */
extern void hot_pages_begin_if_due(void);
extern void hot_pages_log(void);

/* A statement has read from the pageserver. */
extern void hot_pages_missed(const RelFork *key, bool is_random, bool is_scan);

#endif							/* OGEL_HOT_PAGES_H */
