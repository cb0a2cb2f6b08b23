/*-------------------------------------------------------------------------
 *
 * gin_prefetch.h
 *	  Prefetching for VACUUM of a GIN index.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_GIN_PREFETCH_H
#define OGEL_GIN_PREFETCH_H

#include "relfork.h"
#include "storage/block.h"

/* This page, of any kind of relation, has just come from the pageserver. */
extern void gin_prefetch_after_miss(const RelFork *key, BlockNumber block, char *page);

#endif							/* OGEL_GIN_PREFETCH_H */
