/*-------------------------------------------------------------------------
 *
 * relation_fill.h
 *	  Streams relations that are read at random into the file cache.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_RELATION_FILL_H
#define OGEL_RELATION_FILL_H

#include "relfork.h"

extern Size relation_fill_shmem_size(void);
extern void relation_fill_shmem_init(void);

/* A statement has waited this long for a block from the pageserver. */
extern void relation_fill_waited(const RelFork *key, BlockNumber blocknum, uint64 waited_us);

/* The current statement will read most of this relation. */
extern void relation_fill_expect_scan(RelFileNumber relation);

/* Is the relation being streamed? */
extern bool relation_fill_is_active(const RelFork *key);

#endif							/* OGEL_RELATION_FILL_H */
