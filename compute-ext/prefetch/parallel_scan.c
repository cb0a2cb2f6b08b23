/*-------------------------------------------------------------------------
 *
 * parallel_scan.c
 *	  Prefetching for parallel sequential scans.
 *
 * Each process of such a scan claims a chunk of about 1/2048 of the table at a
 * time, and cannot know its next one.  So every chunk costs a round trip.  While
 * a process misses pages, it claims larger chunks, and requests exactly their
 * blocks.  Chunks still shrink toward the end, so the processes finish together.
 *
 * Only the private state of the scan is used: its shared memory may be detached.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/heapam.h"
#include "guc.h"
#include "optimizer/cost.h"
#include "parallel_scan.h"
#include "port/pg_bitutils.h"
#include "readahead.h"
#include "utils/rel.h"

#define MAX_CHUNK_BLOCKS	1024
#define MIN_CHUNK_BLOCKS	16

typedef struct Chunk
{
	BlockNumber first;
	BlockNumber end;
} Chunk;

typedef struct ParallelScan
{
	dlist_node	link;
	MemoryContextCallback on_free;
	ScanState  *node;
	RelFork		key;
	Chunk		current;
	Chunk		previous;		/* may have blocks that are still to be read */
	BlockNumber requested;		/* up to here, in the current chunk */
} ParallelScan;

static dlist_head scans = DLIST_STATIC_INIT(scans);

static void
forget_scan(void *arg)
{
	dlist_delete(&((ParallelScan *) arg)->link);
}

void
parallel_scan_prepare(ScanState *node)
{
	MemoryContext memory = node->ps.state->es_query_cxt;
	ParallelScan *scan;

	if (!node->ps.plan->parallel_aware || node->ss_currentRelation->rd_tableam != GetHeapamTableAmRoutine())
		return;
	scan = MemoryContextAllocZero(memory, sizeof(ParallelScan));
	scan->node = node;
	scan->key = relfork_make(node->ss_currentRelation->rd_locator, MAIN_FORKNUM);
	scan->on_free.func = forget_scan;
	scan->on_free.arg = scan;
	MemoryContextRegisterResetCallback(memory, &scan->on_free);
	dlist_push_head(&scans, &scan->link);
}

static bool
contains(Chunk chunk, BlockNumber block)
{
	return block >= chunk.first && block < chunk.end;
}

/* PostgreSQL halves the size before it claims one of the last 64 chunks. */
static void
enlarge_next_chunk(HeapScanDesc heap)
{
	ParallelBlockTableScanWorker claim = heap->rs_parallelworkerdata;
	uint64		claimed = Min(claim->phsw_nallocated + claim->phsw_chunk_remaining, heap->rs_nblocks);
	uint32		share = (heap->rs_nblocks - claimed) / (2 * (max_parallel_workers_per_gather + 1));

	if (share >= MIN_CHUNK_BLOCKS)
		claim->phsw_chunk_size = Max(claim->phsw_chunk_size, pg_prevpower2_32(Min(share, MAX_CHUNK_BLOCKS)));
}

static bool
advance(ParallelScan *scan, BlockNumber block, BlockNumber limit, int window)
{
	HeapScanDesc heap = (HeapScanDesc) scan->node->ss_currentScanDesc;
	BlockNumber end;

	if (scan->node->ps.state->es_finished || heap == NULL || heap->rs_parallelworkerdata == NULL ||
		!heap->rs_inited || !BlockNumberIsValid(heap->rs_prefetch_block))
		return contains(scan->current, block);
	end = heap->rs_prefetch_block + 1 + heap->rs_parallelworkerdata->phsw_chunk_remaining;
	if (end != scan->current.end)
	{
		scan->previous = scan->current;
		scan->current.first = end - Min(heap->rs_parallelworkerdata->phsw_chunk_size, end);
		scan->current.end = end;
		scan->requested = contains(scan->current, block) ? block : scan->current.first;
	}
	limit = Min(limit, end);
	end = Min(limit, (uint64) (contains(scan->current, block) ? Min(block, heap->rs_prefetch_block) : scan->current.first) + window);
	if (end > scan->requested && (end == limit || end - scan->requested >= window / 3))
	{
		for (; scan->requested < end; scan->requested++)
			if (readahead_is_remote(&scan->key, scan->requested))
			{
				readahead_want(&scan->key, scan->requested);
				enlarge_next_chunk(heap);
			}
		readahead_send();
	}
	return contains(scan->current, block) || contains(scan->previous, block);
}

/*
 * The block is about to be read.  Requests up to a window of claimed blocks below
 * the limit, and returns whether the read belongs to a parallel scan.
 */
bool
parallel_scan_advance(const RelFork *key, BlockNumber block, BlockNumber limit)
{
	dlist_iter	iter;

	if (ogel_readahead == 0)
		return false;
	dlist_foreach(iter, &scans)
	{
		ParallelScan *scan = dlist_container(ParallelScan, link, iter.cur);

		if (memcmp(&scan->key, key, sizeof(RelFork)) == 0 && advance(scan, block, limit, readahead_widest_window()))
		{
			dlist_move_head(&scans, &scan->link);
			return true;
		}
	}
	return false;
}
