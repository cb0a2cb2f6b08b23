/*-------------------------------------------------------------------------
 *
 * file_cache_drop.c
 *	  Pages that the file cache must forget.
 *
 * Rule 3 of file_cache.c.  Nothing here throws or touches the cache's pages.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "file_cache.h"
#include "file_cache_table.h"

typedef bool (*EntryFilter) (const CacheEntry *entry, const void *context);

/* Drops the entries of sets [begin, end) that the filter wants dropped. */
static void
drop_in_sets(uint32 begin, uint32 end, EntryFilter is_wanted, const void *context)
{
	LWLock	   *locked = NULL;

	for (uint32 number = begin; number < end; number++)
	{
		CacheSet   *set = &cache_table->sets[number];

		change_lock(&locked, lock_of(number), LW_EXCLUSIVE);
		for (int way = 0; way < WAYS && group_populated(number); way++)
			if (set->tags[way] != 0 && is_wanted(&set->entries[way], context))
				discard(&set->entries[way]);
	}
	change_lock(&locked, NULL, LW_EXCLUSIVE);
}

/* What drop_in_sets() looks for when the blocks of a fork are too many to be looked up */
typedef struct BlockRange
{
	const RelFork *key;
	BlockNumber begin;
	BlockNumber end;
} BlockRange;

static bool
is_in_range(const CacheEntry *entry, const void *context)
{
	const BlockRange *range = context;

	return entry->blocknum >= range->begin && entry->blocknum < range->end &&
		memcmp(&entry->key, range->key, sizeof(RelFork)) == 0;
}

static bool
is_of_database(const CacheEntry *entry, const void *context)
{
	return entry->key.dbOid == *(const Oid *) context;
}

/*
 * Drops blocks [begin, end) of a fork.  Visits only the sets to which they map,
 * and each of those once.
 */
void
file_cache_drop(const RelFork *key, BlockNumber begin, BlockNumber end)
{
	LWLock	   *locked = NULL;
	BlockRange	range = {key, begin, end};
	uint64		first;

	/* An empty cache needs the locks too: a page may be about to enter it. */
	if (cache_table == NULL || begin >= end)
		return;
	first = position_of(key, begin);
	for (uint32 segment = 0; segment < pg_atomic_read_u32(&cache_table->nsegments); segment++)
	{
		/* The segments grow, so no lock is held yet. */
		if (end - begin > sets_in(segment))
		{
			drop_in_sets(sets_before(segment), sets_before(segment + 1), is_in_range, &range);
			continue;
		}
		for (BlockNumber i = 0; i < end - begin; i++)
		{
			CacheEntry *entry;

			change_lock(&locked, lock_of(first + i), LW_EXCLUSIVE);
			entry = find_in_segment(segment, first + i, key, begin + i);
			if (entry != NULL)
				discard(entry);
		}
	}
	change_lock(&locked, NULL, LW_EXCLUSIVE);
}

static int
compare_rlocators(const void *a, const void *b)
{
	return memcmp(a, b, sizeof(RelFileLocator));
}

/* The bit of each relation's number is set: few others need to be looked up */
typedef struct DroppedSearch
{
	const DroppedRelations *dropped;
	uint64		numbers[MAX_DROPPED / 2];
} DroppedSearch;

static uint64
number_bit(RelFileNumber relNumber)
{
	return UINT64CONST(1) << relNumber % 64;
}

static uint32
number_word(RelFileNumber relNumber)
{
	return relNumber / 64 % lengthof(((DroppedSearch *) NULL)->numbers);
}

static bool
is_of_dropped(const CacheEntry *entry, const void *context)
{
	const DroppedSearch *search = context;
	RelFileLocator rlocator = {entry->key.spcOid, entry->key.dbOid, entry->key.relNumber};

	return (search->numbers[number_word(rlocator.relNumber)] & number_bit(rlocator.relNumber)) &&
		bsearch(&rlocator, search->dropped->rlocators, search->dropped->count,
				sizeof(RelFileLocator), compare_rlocators) != NULL;
}

/* Drops the relations' blocks by their numbers, unless a scan of the table is cheaper. */
static bool
drop_by_lookup(const DroppedRelations *dropped)
{
	uint64		nblocks = 0;

	for (int i = 0; i < dropped->count; i++)
		for (ForkNumber fork = MAIN_FORKNUM; fork <= MAX_FORKNUM; fork++)
		{
			RelFork		key = relfork_make(dropped->rlocators[i], fork);

			nblocks += pg_atomic_read_u32(fork_end(&key));
		}
	if (dropped->count > 1 && nblocks * pg_atomic_read_u32(&cache_table->nsegments) > sets_reached())
		return false;
	for (int i = 0; i < dropped->count; i++)
		for (ForkNumber fork = MAIN_FORKNUM; fork <= MAX_FORKNUM; fork++)
		{
			RelFork		key = relfork_make(dropped->rlocators[i], fork);

			file_cache_drop(&key, 0, pg_atomic_read_u32(fork_end(&key)));
		}
	return true;
}

/* Searches for blocks of relations that were dropped.  Caller holds DROPPED_LOCK. */
static void
search_for_dropped(void)
{
	DroppedRelations *dropped = &cache_table->dropped;

	if (dropped->count > 0 && pg_atomic_read_u64(&cache_table->used) > 0 && !drop_by_lookup(dropped))
	{
		DroppedSearch search = {dropped};

		for (int i = 0; i < dropped->count; i++)
			search.numbers[number_word(dropped->rlocators[i].relNumber)] |=
				number_bit(dropped->rlocators[i].relNumber);
		qsort(dropped->rlocators, dropped->count, sizeof(RelFileLocator), compare_rlocators);
		drop_in_sets(0, sets_reached(), is_of_dropped, &search);
	}
	dropped->count = 0;
}

void
file_cache_drop_relation(RelFileLocator rlocator)
{
	DroppedRelations *dropped;

	if (cache_table == NULL || pg_atomic_read_u64(&cache_table->used) == 0)
		return;
	dropped = &cache_table->dropped;
	LWLockAcquire(&cache_table->locks[DROPPED_LOCK].lock, LW_EXCLUSIVE);
	if (dropped->count == MAX_DROPPED)
		search_for_dropped();
	dropped->rlocators[dropped->count++] = rlocator;
	LWLockRelease(&cache_table->locks[DROPPED_LOCK].lock);
}

void
file_cache_drop_relations_now(void)
{
	if (cache_table == NULL)
		return;
	LWLockAcquire(&cache_table->locks[DROPPED_LOCK].lock, LW_EXCLUSIVE);
	search_for_dropped();
	LWLockRelease(&cache_table->locks[DROPPED_LOCK].lock);
}

void
file_cache_drop_database(Oid dbOid)
{
	if (cache_table != NULL)
		drop_in_sets(0, sets_reached(), is_of_database, &dbOid);
}
