/*-------------------------------------------------------------------------
 *
 * extent_fill.h
 *	  Fetches the neighbors of pages that no prefetcher predicted.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_EXTENT_FILL_H
#define OGEL_EXTENT_FILL_H

#include "access/xlogdefs.h"
#include "relfork.h"

extern Size extent_fill_shmem_size(void);
extern void extent_fill_shmem_init(void);

/* May this process call extent_fill_read() for the fork now? */
extern bool extent_fill_applies(const RelFork *key);

/* Reads a block from the pageserver, and returns the request's not_modified_since. */
extern XLogRecPtr extent_fill_read(const RelFork *key, BlockNumber blocknum, void *buffer);

/* Records the first reads of pages that fills have stored. */
extern void extent_fill_used(const RelFork *key, BlockNumber first, int npages);

#endif							/* OGEL_EXTENT_FILL_H */
