/*-------------------------------------------------------------------------
 *
 * index_prefetch.c
 *	  Heap pages that an index scan is about to visit.
 *
 * An index scan reads a page of its index, remembers all matching items and
 * then returns one after the other; the executor fetches the heap page of
 * each.  When the order of the index is not that of the heap, that is a round
 * trip per row.  The items say which pages come next, so they are asked for
 * ahead, and so is the page of the index that follows.
 *
 * The core has no place for this.  It needs no patch, though: a relation's
 * cache entry holds its own copy of the access method's functions, and the
 * methods' own are exported.  When the executor starts, the indexes in the plan
 * get a function that calls the method's own and then looks at what follows.
 * An entry that is built anew has the original functions again; then only the
 * prefetch is lost until the next statement.
 *
 * Looking ahead is a hint: it reads no page and changes nothing of the scan.
 *
 * A scan that returns a few rows asks for nothing ahead.  The distance doubles
 * with the rows, and a scan whose pages are all in memory looks only now and
 * then.  A row that nothing can follow, as by a primary key, is passed on as it
 * is: many statements do nothing else.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/relscan.h"
#include "access/visibilitymap.h"
#include "array_prefetch.h"
#include "guc.h"
#include "index_position.h"
#include "index_prefetch.h"
#include "readahead.h"
#include "storage/bufmgr.h"
#include "utils/rel.h"

#define NSCANS				8
/* Rows before the first look ahead */
#define FIRST_ROWS			2
#define FIRST_DISTANCE		4
/* Rows until the next look, when everything was in memory */
#define REST				64

/* A scan seen lately.  What is said of another scan at the same address does no harm. */
typedef struct SeenScan
{
	IndexScanDesc scan;
	BlockNumber page;			/* whose items are being returned, if known */
	BlockNumber next_page;		/* expected after it, if known */
	int			left;			/* items that follow the one returned last */
	int			ahead;			/* of these, how many were looked at */
	bool		beyond;			/* what follows the page was looked at as well */
	int			rows;			/* returned in a row, up to FIRST_ROWS */
	int			distance;		/* items to look ahead */
	int			rest;			/* rows until the next look; until then nobody follows the scan */
	bool		rested;			/* rows went by since it was followed */
	BlockNumber heap_block;		/* looked at last */
	ArrayPrefetch array;
} SeenScan;

static SeenScan seen_scans[NSCANS];
static SeenScan *last_seen = seen_scans;
static int	next_seen = 0;
static int	nseen = 0;			/* of seen_scans, in use */

static SeenScan *
seen_scan(IndexScanDesc scan)
{
	SeenScan   *seen;

	for (int i = 0; i < NSCANS; i++)
		if (seen_scans[i].scan == scan)
			return last_seen = &seen_scans[i];
	seen = last_seen = &seen_scans[next_seen];
	next_seen = (next_seen + 1) % NSCANS;
	if (seen->scan == NULL)
		nseen++;
	memset(seen, 0, sizeof(*seen));
	seen->scan = scan;
	seen->page = seen->next_page = InvalidBlockNumber;
	seen->heap_block = InvalidBlockNumber;
	return seen;
}

static void
forget_scan(IndexScanDesc scan)
{
	for (int i = 0; i < NSCANS && nseen > 0; i++)
		if (seen_scans[i].scan == scan)
		{
			seen_scans[i].scan = NULL;
			nseen--;
		}
}

/*
 * One item was returned: the next of its page, the first of the page that was expected, or any.  Behind a rest it is taken
 * for one that was expected.
 */
static void
follow(SeenScan *seen, const IndexMethod *method, IndexScanDesc scan, ScanDirection dir)
{
	BlockNumber page;
	int			left = method->left(scan, dir, &page);
	int			rows = seen->rested ? REST + 1 : 1;
	bool		same_page = page == seen->page && left == seen->left - rows;
	bool		goes_on = seen->rested || (method->queue ? seen->left == 0 : page == seen->next_page);

	seen->left = left;
	seen->rested = false;
	if (same_page || (goes_on && scan->numberOfOrderBys > 0))
		seen->ahead = Max(seen->ahead - rows, 0);
	else
		seen->ahead = 0;
	if (same_page)
		return;
	if (!goes_on)
		seen->rows = seen->distance = seen->rest = 0;
	seen->page = page;
	seen->next_page = method->next_page ? method->next_page(scan, dir) : InvalidBlockNumber;
	seen->beyond = false;
}

/* Asks for a heap page.  False when it is in memory. */
static bool
want_heap_page(IndexScanDesc scan, SeenScan *seen, BlockNumber block, Buffer *map)
{
	seen->heap_block = block;
	/* an index-only scan does not visit it */
	if (scan->xs_want_itup && VM_ALL_VISIBLE(scan->heapRelation, block, map))
		return false;
	return !BufferIsValid(PrefetchBuffer(scan->heapRelation, MAIN_FORKNUM, block).recent_buffer);
}

/* Asks for what is to be visited after the items at hand.  False when it is in memory. */
static bool
want_queued(const IndexMethod *method, IndexScanDesc scan, SeenScan *seen, Buffer *map)
{
	bool		ordered = scan->numberOfOrderBys > 0;
	const pairingheap_node *front[MAX_READAHEAD];
	/* without an order it holds pages of the index only, and each brings many rows */
	int			count = index_queue_front(method->queue(scan), front, ordered ? seen->distance : 1);
	bool		wanted = false;

	for (int i = 0; i < count; i++)
	{
		bool		heap;
		BlockNumber block = method->entry(front[i], &heap);

		if (heap && block == seen->heap_block)
			continue;
		if (heap)
			wanted |= want_heap_page(scan, seen, block, map);
		else
			wanted |= !BufferIsValid(PrefetchBuffer(scan->indexRelation, MAIN_FORKNUM, block).recent_buffer);
	}
	if (ordered)
		seen->ahead = count;
	return wanted;
}

/* Asks for the heap pages of the items that follow, from the nth to the last.  False when all are in memory. */
static bool
want_items(const IndexMethod *method, IndexScanDesc scan, ScanDirection dir, SeenScan *seen, int n, int last, Buffer *map)
{
	int			distance;
	const char *item = method->item(scan, dir, &distance);
	bool		wanted = false;

	for (item += n * distance; n <= last; n++, item += distance)
	{
		BlockNumber block = ItemPointerGetBlockNumberNoCheck((const ItemPointerData *) item);

		/* rows in the order of the index often lie side by side */
		if (block != seen->heap_block)
			wanted |= want_heap_page(scan, seen, block, map);
	}
	return wanted;
}

static void
look_ahead(IndexScanDesc scan, ScanDirection dir, const IndexMethod *method, SeenScan *seen)
{
	Buffer		map = InvalidBuffer;
	bool		wanted = false;
	int			target;

	if (seen->rest > 0)
	{
		seen->rest--;
		return;
	}
	follow(seen, method, scan, dir);
	if (seen->rows < FIRST_ROWS)
	{
		seen->rows++;
		return;
	}
	/* nothing to do until half of what was asked for is used up */
	if (seen->ahead > seen->distance / 2 || seen->beyond)
		return;
	seen->distance = Min(Max(seen->distance * 2, FIRST_DISTANCE), ogel_readahead);
	target = Min(seen->distance, seen->left);
	if (target > seen->ahead)
		wanted = want_items(method, scan, dir, seen, seen->ahead + 1, target, &map);
	seen->ahead = Max(seen->ahead, target);
	if (target == seen->left)
	{
		/* in a parallel scan, another process will probably read that page */
		if (seen->next_page != InvalidBlockNumber && scan->parallel_scan == NULL)
			wanted |= !BufferIsValid(PrefetchBuffer(scan->indexRelation, MAIN_FORKNUM, seen->next_page).recent_buffer);
		if (method->queue)
			wanted |= want_queued(method, scan, seen, &map);
		seen->beyond = true;
	}
	if (BufferIsValid(map))
		ReleaseBuffer(map);
	if (wanted)
		readahead_send();
	else
	{
		seen->rest = REST;
		seen->rested = true;
	}
}

static pg_noinline void
see_item(IndexScanDesc scan, ScanDirection dir, const IndexMethod *method)
{
	if (ogel_readahead == 0 || scan->heapRelation == NULL || RelationUsesLocalBuffers(scan->heapRelation))
		return;
	if (method->is_last == NULL || !method->is_last(scan, dir))
		look_ahead(scan, dir, method, seen_scan(scan));
	readahead_by_index(&scan->heapRelation->rd_locator);
}

/* For each row: of most it does next to nothing. */
static inline bool
gettuple(IndexScanDesc scan, ScanDirection dir, const IndexMethod *method)
{
	if (!method->gettuple(scan, dir))
	{
		forget_scan(scan);
		return false;
	}
	if (method == &btree_method && array_prefetch_applies(scan))
		array_prefetch_advance(&seen_scan(scan)->array, scan, dir);
	if (last_seen->rest > 0 && last_seen->scan == scan)
		last_seen->rest--;
	else
		see_item(scan, dir, method);
	return true;
}

/* What indexes get in the place of their method's own functions.  A scan that begins, or begins anew, is another one. */
#define LOOK_AHEAD(kind) \
static bool \
kind##_gettuple(IndexScanDesc scan, ScanDirection dir) \
{ \
	return gettuple(scan, dir, &kind##_method); \
} \
static void \
kind##_rescan(IndexScanDesc scan, ScanKey keys, int nkeys, ScanKey orderbys, int norderbys) \
{ \
	forget_scan(scan); \
	kind##_method.rescan(scan, keys, nkeys, orderbys, norderbys); \
} \
extern void index_prefetch_prepare(Relation index)

LOOK_AHEAD(btree);
LOOK_AHEAD(hash);
LOOK_AHEAD(gist);
LOOK_AHEAD(spgist);

void
index_prefetch_prepare(Relation index)
{
	static const struct
	{
		const IndexMethod *method;
		amgettuple_function gettuple;
		amrescan_function rescan;
	}			methods[] = {
		{&btree_method, btree_gettuple, btree_rescan},
		{&hash_method, hash_gettuple, hash_rescan},
		{&gist_method, gist_gettuple, gist_rescan},
		{&spgist_method, spgist_gettuple, spgist_rescan},
	};

	if (index == NULL || index->rd_indam == NULL || index->rd_indam->amgettuple == btree_gettuple)
		return;
	if (index->rd_indam->amgetbitmap == btgetbitmap)
		index->rd_indam->amgetbitmap = array_prefetch_getbitmap;
	for (int i = 0; i < lengthof(methods); i++)
		if (index->rd_indam->amgettuple == methods[i].method->gettuple)
		{
			index->rd_indam->amgettuple = methods[i].gettuple;
			index->rd_indam->amrescan = methods[i].rescan;
		}
}
