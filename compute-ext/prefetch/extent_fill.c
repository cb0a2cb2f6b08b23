/*-------------------------------------------------------------------------
 *
 * extent_fill.c
 *	  Fetches the neighbors of pages that no prefetcher predicted.
 *
 * A round trip costs as much as many more pages in the same request.  So
 * blocking misses are counted per extent.  When they have cost about as much
 * as the whole extent would, the request for the missed page also fetches the
 * rest of the extent into the file cache.  This bounds the waits of any access
 * path.  If a relation's fills have paid off, its extents are filled at their
 * first miss; if they have not, they need twice as many misses.
 *
 * Where a miss is often followed by a read of the next block, as for TOAST
 * values that span two pages, each miss fetches at least that block too.
 *
 * A fill uses only free entries of the file cache, so filling stops when the
 * data does not fit.  Rule 2 of file_cache.c keeps stale pages out (hazard F2).
 * A fill sends no request of its own, and the pageserver schedules it like a
 * scan (hazard F3).
 *
 * All processes update the statistics without locks.  A lost update or a hash
 * collision changes only when an extent is filled.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/transam.h"
#include "access/xact.h"
#include "common/hashfn.h"
#include "extent_fill.h"
#include "file_cache.h"
#include "guc.h"
#include "interrupts.h"
#include "lwlsn.h"
#include "page_client.h"
#include "readahead.h"
#include "relation_fill.h"
#include "relsize.h"
#include "relsize_fetch.h"
#include "storage/bufpage.h"
#include "storage/shmem.h"
#include "utils/memutils.h"
#include "waits.h"

/* One range of lwlsn.c, so that a fill waits for no more WAL than its miss */
#define EXTENT_BLOCKS		32

#define NEXTENTS			65536
#define NRELATIONS			1024
#define RELATION_WAYS		4

/* A single lookup has fewer misses in one relation, and so has a new session. */
#define MIN_MISSES			8
#define MIN_CATALOG_MISSES	64

/* Filled pages of a relation by which its fills are judged */
#define MIN_SAMPLE			128
#define MAX_SAMPLE			8192

/* The next block is fetched too if it is read after a quarter of the misses. */
#define PAIR_WEIGHT			4
#define MAX_PAIRING			32

/* Some fills must remain, or their cost would never be measured again. */
#define MIN_MISS_COST		2

StaticAssertDecl(EXTENT_BLOCKS <= FILE_CACHE_MAX_BLOCKS, "an extent is stored in one call");

typedef struct RelationMisses
{
	uint32		hash;
	uint32		misses;
	uint32		filled;			/* pages, recently */
	uint32		used;			/* first reads of such pages, recently */
	int32		pairing;		/* see note_read() */
} RelationMisses;

typedef struct ExtentMisses
{
	uint16		tag;
	uint16		misses;
} ExtentMisses;

typedef struct FillState
{
	uint32		miss_us;		/* median time of a request for one page */
	uint32		extent_us;		/* median time that a whole extent adds */
	RelationMisses relations[NRELATIONS];
	ExtentMisses extents[NEXTENTS];
} FillState;

static FillState *state = NULL;

/* This process's latest miss */
static RelationMisses *missed_relation = NULL;
static BlockNumber missed_block;

Size
extent_fill_shmem_size(void)
{
	return sizeof(FillState);
}

void
extent_fill_shmem_init(void)
{
	bool		found;

	/* The rest starts at zero: see file_cache_shmem_init. */
	state = ShmemInitStruct("ogel extent fill", sizeof(FillState), &found);
	if (found)
		return;
	state->miss_us = 200;
	state->extent_us = 600;
}

/* Moves an estimate one step toward a sample, so that an outage cannot distort it. */
static void
track_median(volatile uint32 *median, int64 sample)
{
	uint32		value = *median;

	*median = sample > value ? Min(value + value / 8 + 1, PG_INT32_MAX) : value - value / 9;
}

/* A new relation replaces the one with the fewest misses. */
static RelationMisses *
relation_of(const RelFork *key)
{
	uint32		hash = hash_bytes((const unsigned char *) key, sizeof(RelFork));
	RelationMisses *victim = NULL;

	for (int way = 0; way < RELATION_WAYS; way++)
	{
		RelationMisses *relation = &state->relations[(hash + way) % NRELATIONS];

		if (relation->hash == hash)
			return relation;
		if (victim == NULL || relation->misses < victim->misses)
			victim = relation;
	}
	memset(victim, 0, sizeof(*victim));
	victim->hash = hash;
	return victim;
}

/* Each miss lowers the relation's pairing by 1, and a read of the next block raises it. */
static void
note_read(RelationMisses *relation, BlockNumber blocknum, bool is_miss)
{
	int32		change = relation == missed_relation && blocknum == missed_block + 1 ? PAIR_WEIGHT : 0;

	relation->pairing = Min(Max(relation->pairing + change - is_miss, 0), MAX_PAIRING);
	missed_relation = is_miss ? relation : NULL;
	missed_block = blocknum;
}

/* The miss at which an extent of this relation is filled */
static uint32
miss_threshold(const RelFork *key, const RelationMisses *relation)
{
	uint64		measured = (uint64) state->miss_us * EXTENT_BLOCKS / state->extent_us;
	uint32		miss_cost = Min(Max(measured, MIN_MISS_COST), EXTENT_BLOCKS / 2);	/* in pages */
	uint32		break_even = EXTENT_BLOCKS / miss_cost;
	uint64		saved = (uint64) relation->used * miss_cost;

	if (relation->filled < MIN_SAMPLE || relation_fill_is_active(key))
		return break_even;
	if (saved >= relation->filled)
		return 1;
	return 2 * saved >= relation->filled ? break_even : Min(2 * break_even, EXTENT_BLOCKS / MIN_MISS_COST);
}

/* Counts a miss, and returns whether its extent is to be filled. */
static bool
count_miss(const RelFork *key, const RelationMisses *relation, BlockNumber blocknum)
{
	uint32		number = relation->hash + blocknum / EXTENT_BLOCKS;
	ExtentMisses *extent = &state->extents[number % NEXTENTS];

	if (extent->tag != number / NEXTENTS)
	{
		extent->tag = number / NEXTENTS;
		extent->misses = 0;
	}
	if (++extent->misses < miss_threshold(key, relation))
		return false;
	extent->misses = 0;
	return true;
}

/* Lists the missed block and the neighbors to fetch with it; returns their number. */
static int
choose_blocks(const RelFork *key, RelationMisses *relation, BlockNumber missed, BlockNumber *blocks)
{
	BlockNumber first = missed - missed % EXTENT_BLOCKS;
	BlockNumber length = EXTENT_BLOCKS;
	RelSize		size;
	int			nblocks = 0;

	blocks[0] = missed;
	if (++relation->misses < (key->relNumber < FirstNormalObjectId ? MIN_CATALOG_MISSES : MIN_MISSES))
		return 1;
	if (!relsize_lookup(key, &size))
	{
		/*
		 * Sequential readahead needs the size too, and nothing else requests
		 * that of a TOAST table.  A small cache of sizes may lose it again.
		 */
		if (relation->misses % MIN_MISSES != 0)
			return 1;
		size = relsize_get(key);
	}
	if (!file_cache_has_room(key, missed))
		return 1;
	if (!count_miss(key, relation, missed))
	{
		if (relation->pairing < MAX_PAIRING / 2)
			return 1;
		first = missed;
		length = 2;
	}
	for (BlockNumber block = first; block - first < length; block++)
		if (block == missed ||
			(block < size.logged && readahead_is_remote(key, block) &&
			 !readahead_is_wanted(key, block) && file_cache_has_room(key, block)))
			blocks[nblocks++] = block;
	return nblocks;
}

/* Reads the missed block into the buffer, and the other blocks into the file cache. */
static void
fill(const RelFork *key, const BlockNumber *blocks, int nblocks, BlockNumber missed, void *buffer,
	 XLogRecPtr not_modified_since)
{
	char	   *memory = MemoryContextAllocExtended(CurTransactionContext, nblocks * BLCKSZ, MCXT_ALLOC_NO_OOM);
	void	   *pages[EXTENT_BLOCKS];
	void	   *by_offset[EXTENT_BLOCKS];
	XLogRecPtr	versions[EXTENT_BLOCKS];
	uint64		answered = 0;
	int			required = 0;

	if (memory == NULL)
	{
		page_client_get_pages(key, &missed, &buffer, 1, not_modified_since);
		return;
	}
	for (int i = 0; i < nblocks; i++)
	{
		if (blocks[i] == missed)
			required = i;
		pages[i] = by_offset[blocks[i] - blocks[0]] = blocks[i] == missed ? buffer : memory + i * BLCKSZ;
		versions[blocks[i] - blocks[0]] = not_modified_since;
	}
	if (page_client_get_extent(key, blocks, pages, nblocks, required, not_modified_since))
	{
		for (int i = 0; i < nblocks; i++)
			if (i != required && !PageIsNew((Page) pages[i]))
				answered |= UINT64CONST(1) << (blocks[i] - blocks[0]);
		file_cache_write_answers(key, blocks[0], by_offset, answered, versions, ADMIT_UNREQUESTED);
	}
	pfree(memory);
}

/* Replay and the loader of hot pages run outside of transactions, and know their pages. */
bool
extent_fill_applies(const RelFork *key)
{
	return ogel_readahead > 0 && key->fork == MAIN_FORKNUM && IsTransactionState() && interrupts_may_raise();
}

XLogRecPtr
extent_fill_read(const RelFork *key, BlockNumber blocknum, void *buffer)
{
	RelationMisses *relation = relation_of(key);
	BlockNumber blocks[EXTENT_BLOCKS];
	int			nblocks = choose_blocks(key, relation, blocknum, blocks);
	XLogRecPtr	not_modified_since = lwlsn_for_pages(key, blocks, nblocks);
	instr_time	begin;

	note_read(relation, blocknum, true);
	INSTR_TIME_SET_CURRENT(begin);
	if (nblocks == 1)
	{
		page_client_get_pages(key, blocks, &buffer, 1, not_modified_since);
		track_median(&state->miss_us, microseconds_since(begin));
		return not_modified_since;
	}
	fill(key, blocks, nblocks, blocknum, buffer, not_modified_since);
	if (nblocks > 2)
		track_median(&state->extent_us,
					 ((int64) microseconds_since(begin) - state->miss_us) * EXTENT_BLOCKS / (nblocks - 1));
	relation->filled += nblocks - 1;
	if (relation->filled > MAX_SAMPLE)
	{
		relation->filled /= 2;
		relation->used /= 2;
	}
	return not_modified_since;
}

void
extent_fill_used(const RelFork *key, BlockNumber first, int npages)
{
	RelationMisses *relation = relation_of(key);

	/* The second block of a pair says nothing about the rest of its extent. */
	if (relation != missed_relation || first != missed_block + 1)
		relation->used = Min(relation->used + npages, MAX_SAMPLE);
	note_read(relation, first, false);
}
