/*-------------------------------------------------------------------------
 *
 * file_cache_size.c
 *	  The memory of the file cache: how much there is, and what is in it.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "file_cache.h"
#include "file_cache_io.h"
#include "file_cache_table.h"
#include "guc.h"
#include "miscadmin.h"
#include "storage/shmem.h"
#include "utils/guc.h"

#define TRANCHE_NAME	"OgelFileCache"
#define BLOCKS_PER_MB	(1024 * 1024 / BLCKSZ)
#define MAX_FIRST_SEGMENT_MB	1024

/* These hold 16 GB of pages, twice the largest ogel.hot_pages. */
#define MAX_VISITED_GROUPS	8192

/* A visit reads the unused groups of an adopted table only up to this size. */
#define MAX_LOADED_GROUPS	1024

static int	ogel_file_cache_size = 512; /* MB */

/* Settled when shared memory is requested */
static uint32 base_sets = 0;

static uint32
sets_for(int size_mb)
{
	return (uint32) size_mb * (BLOCKS_PER_MB / WAYS);
}

/*
 * A kept cache fits only a table with the same first segment.  So its size is
 * inherited, unless it exceeds the maximum or is too small to matter.
 */
static uint32
choose_base_sets(void)
{
	uint32		wanted = sets_for(ogel_file_cache_max_size);
	uint32		doublings = pg_ceil_log2_32((ogel_file_cache_max_size + MAX_FIRST_SEGMENT_MB - 1) / MAX_FIRST_SEGMENT_MB);
	uint32		own = TYPEALIGN(1 << doublings, wanted) >> doublings;
	uint32		saved = cache_table_saved_base_sets();

	return saved > 0 && saved >= own / WAYS && saved <= Min(wanted, sets_for(MAX_FIRST_SEGMENT_MB)) ? saved : own;
}

/* At the maximum size, in whole segments */
static uint32
set_count(void)
{
	return base_sets << pg_ceil_log2_32((sets_for(ogel_file_cache_max_size) + base_sets - 1) / base_sets);
}

static uint32
group_count(void)
{
	return (set_count() + SETS_PER_LOCK - 1) / SETS_PER_LOCK;
}

static Size
shmem_size(void)
{
	if (ogel_file_cache_max_size == 0)
		return 0;
	return add_size(offsetof(CacheTable, sets),
					mul_size(group_count(), SETS_PER_LOCK * sizeof(CacheSet) + sizeof(pg_atomic_uint32) + sizeof(SavedGroup)));
}

void
file_cache_shmem_request(void)
{
	if (ogel_file_cache_max_size < 0)
	{
		char		text[16];

		/* All powers of two have one layout, so a kept cache fits. */
		snprintf(text, sizeof(text), "%u", Min(pg_nextpower2_32(Max(2 * ogel_file_cache_size, 1024)), LARGEST_FILE_CACHE_MB));
		SetConfigOption("ogel.file_cache_max_size", text, PGC_POSTMASTER, PGC_S_DYNAMIC_DEFAULT);
	}
	if (ogel_file_cache_max_size == 0)
		return;
	base_sets = choose_base_sets();
	RequestAddinShmemSpace(shmem_size());
	RequestNamedLWLockTranche(TRANCHE_NAME, NLOCKS);
}

/* Rounded up: a small cache is not none. */
static uint32
ways_for(int size_mb)
{
	uint32		nways = 0;

	while (blocks_before(nways) < (uint64) Min(size_mb, ogel_file_cache_max_size) * BLOCKS_PER_MB)
		nways++;
	return nways;
}

/* Returns the previous number of ways. */
static uint32
use_ways(uint32 nways)
{
	uint32		nsegments = (nways + WAYS - 1) / WAYS;

	if (nsegments > pg_atomic_read_u32(&cache_table->nsegments))
		pg_atomic_write_u32(&cache_table->nsegments, nsegments);
	return pg_atomic_exchange_u32(&cache_table->nways, nways);
}

static void
create_table(void)
{
	bool		found;

	cache_table = ShmemInitStruct("ogel file cache", shmem_size(), &found);

	/*
	 * All other counts and entries start at zero, as fresh shared memory
	 * does: touching them would cost a start milliseconds per gigabyte of
	 * cache.
	 */
	cache_table->locks = GetNamedLWLockTranche(TRANCHE_NAME);
	cache_table->base_sets = base_sets;
	cache_table->groups = (pg_atomic_uint32 *) &cache_table->sets[group_count() * SETS_PER_LOCK];
	cache_table->saved_groups = (SavedGroup *) &cache_table->groups[group_count()];
	(void) use_ways(ways_for(ogel_file_cache_size));
}

/* Runs once, in the postmaster.  kept_cache_adopt() must follow. */
void
file_cache_shmem_init(void)
{
	if (shmem_size() > 0)
		create_table();
}

/* Takes the ways from nways on out of use. */
static void
empty_ways(uint32 nways)
{
	LWLock	   *locked = NULL;

	for (uint32 number = sets_before(nways / WAYS); number < sets_reached(); number++)
	{
		uint32		first = segment_of(number) == nways / WAYS ? nways % WAYS : 0;

		change_lock(&locked, lock_of(number), LW_EXCLUSIVE);
		for (uint32 way = first; way < WAYS && group_populated(number); way++)
			discard(&cache_table->sets[number].entries[way]);
	}
	change_lock(&locked, NULL, LW_EXCLUSIVE);
}

/*
 * The assign hook of ogel.file_cache_size.  Only one process acts on it,
 * because others may have read an older value, and parallel workers begin with
 * the default.  That is the background writer, which replicas have too.
 */
static void
file_cache_resize(int size_mb, void *extra)
{
	uint32		nways;

	if (cache_table == NULL || !AmBackgroundWriterProcess())
		return;
	nways = ways_for(size_mb);
	if (use_ways(nways) <= nways)
		return;
	empty_ways(nways);
	if (!file_cache_io_cut((off_t) blocks_before(nways) * BLCKSZ))
		pg_atomic_fetch_add_u64(&own_counters()->io_errors, 1);
}

void
file_cache_define(void)
{
	DefineCustomIntVariable("ogel.file_cache_size",
							"Size of the local file cache.",
							"Rounded up to a step of at most a sixteenth of \"ogel.file_cache_max_size\".  0 turns it off.",
							&ogel_file_cache_size, 512, 0, LARGEST_FILE_CACHE_MB,
							PGC_SIGHUP, GUC_UNIT_MB, NULL, file_cache_resize, NULL);
}

uint64
file_cache_capacity(void)
{
	return cache_table == NULL ? 0 : blocks_before(pg_atomic_read_u32(&cache_table->nways));
}

uint64
file_cache_used(void)
{
	return cache_table == NULL ? 0 : pg_atomic_read_u64(&cache_table->used);
}

static bool
is_visited(uint32 group)
{
	uint32		state = pg_atomic_read_u32(&cache_table->groups[group]);

	return state != GROUP_EMPTY && (state < GROUP_SAVED || groups_reached() <= MAX_LOADED_GROUPS);
}

/* Visits ways in the outer loop, so that consecutive blocks follow each other. */
static void
visit_group(uint32 group, bool with_unrequested, FileCacheVisitor visit, void *context)
{
	if (!group_populated(group * SETS_PER_LOCK))
		return;
	for (int i = 0; i < SETS_PER_LOCK * WAYS; i++)
	{
		CacheEntry	entry = cache_table->sets[group * SETS_PER_LOCK + i % SETS_PER_LOCK].entries[i / SETS_PER_LOCK];

		if (entry.state == ENTRY_VALID && (with_unrequested || !entry.unrequested))
			visit(&entry.key, entry.blocknum, entry.usage, context);
	}
}

void
file_cache_visit_all(FileCacheVisitor visit, void *context)
{
	for (uint32 group = 0; cache_table != NULL && group < groups_reached(); group++)
	{
		CHECK_FOR_INTERRUPTS();
		visit_group(group, true, visit, context);
	}
}

/* Runs at every stop, so its time must not grow with the cache. */
void
file_cache_visit(FileCacheVisitor visit, void *context)
{
	uint32		ngroups = 0;
	uint32		stride;

	if (cache_table == NULL || pg_atomic_read_u64(&cache_table->used) == 0)
		return;
	for (uint32 group = 0; group < groups_reached(); group++)
		ngroups += is_visited(group);
	stride = Max((ngroups + MAX_VISITED_GROUPS - 1) / MAX_VISITED_GROUPS, 1);
	for (uint32 group = 0, seen = 0; group < groups_reached(); group++)
		if (is_visited(group) && seen++ % stride == 0)
			visit_group(group, false, visit, context);
}

FileCacheStats
file_cache_stats(void)
{
	FileCacheStats stats = {0};

	if (cache_table == NULL)
		return stats;
	stats.size_bytes = file_cache_capacity() * BLCKSZ;
	stats.used_bytes = pg_atomic_read_u64(&cache_table->used) * BLCKSZ;
	for (CacheCounters *own = cache_table->counters; own < cache_table->counters + COUNTER_STRIPES; own++)
	{
		stats.hits += pg_atomic_read_u64(&own->hits);
		stats.misses += pg_atomic_read_u64(&own->misses);
		stats.writes += pg_atomic_read_u64(&own->writes);
		stats.evictions += pg_atomic_read_u64(&own->evictions);
		stats.bad_checksums += pg_atomic_read_u64(&own->bad_checksums);
		stats.io_errors += pg_atomic_read_u64(&own->io_errors);
	}
	return stats;
}
