/*-------------------------------------------------------------------------
 *
 * relsize_fetch.h
 *	  Sizes of relation forks that the cache of sizes lacks.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_RELSIZE_FETCH_H
#define OGEL_RELSIZE_FETCH_H

#include "relsize.h"

/* Requests the size from the pageserver, and caches it. */
extern RelSize relsize_fetch(const RelFork *key);

/* The size from the cache or the pageserver.  Inline, because each plan needs sizes. */
static inline RelSize
relsize_get(const RelFork *key)
{
	RelSize		size;

	return relsize_lookup(key, &size) ? size : relsize_fetch(key);
}

#endif							/* OGEL_RELSIZE_FETCH_H */
