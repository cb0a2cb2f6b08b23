/*-------------------------------------------------------------------------
 *
 * key_prefetch.h
 *	  Prefetching for a batch of B-tree lookups.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_KEY_PREFETCH_H
#define OGEL_KEY_PREFETCH_H

#include "access/nbtree.h"

/* When the next batch runs, and its size.  Zeroed at the start of a scan. */
typedef struct KeyPace
{
	uint64		misses;			/* readahead_misses before the latest batch */
	int			size;
	int			pause;			/* opportunities to skip */
} KeyPace;

/* Equality lookups on the leading columns of a B-tree */
typedef struct KeyLookup
{
	Relation	index;
	Relation	heap;			/* NULL: prefetch index pages only */
	bool		index_only;		/* skip heap pages that are all-visible */
	bool		first_match;	/* the scan may stop after one row per key */
	ItemPointer first_rows;		/* optional: receives each key's first match */

	/* Stores key number n in the sk_argument fields; false skips the key. */
	bool		(*load) (void *arg, int n, ScanKey columns);
	void	   *arg;
	BTScanInsertData search;
} KeyLookup;

extern int	key_prefetch_begin_batch(KeyPace *pace);
extern bool key_prefetch_init(KeyLookup *lookup, Relation index, ScanKey keys, int nkeys);
extern int	key_prefetch_run(KeyLookup *lookup, KeyPace *pace, int nkeys);

#endif							/* OGEL_KEY_PREFETCH_H */
