/*-------------------------------------------------------------------------
 *
 * file_cache_drop.c
 *	  Pages that the file cache must forget.
 *
 * Rule 3 of file_cache.c.  Nothing here throws or touches the disk.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "file_cache.h"
#include "file_cache_table.h"

typedef bool (*EntryFilter) (const CacheEntry *entry, const void *context);

/* Drops every entry that the filter wants dropped. */
static void
drop_matching(EntryFilter is_wanted, const void *context)
{
	LWLock	   *locked = NULL;

	for (uint32 number = 0; number < sets_reached(); number++)
	{
		CacheSet   *set = &cache_table->sets[number];

		change_lock(&locked, lock_of(number), LW_EXCLUSIVE);
		for (int way = 0; way < WAYS && group_populated(number); way++)
		{
			CacheEntry *entry = &set->entries[way];

			if (entry->state != ENTRY_FREE && is_wanted(entry, context))
				discard(entry);
		}
	}
	change_lock(&locked, NULL, LW_EXCLUSIVE);
}

/* What drop_matching() looks for when the blocks of a fork are too many to be looked up */
typedef struct ForkEnd
{
	const RelFork *key;
	BlockNumber begin;
} ForkEnd;

static bool
is_of_fork_end(const CacheEntry *entry, const void *context)
{
	const ForkEnd *end = context;

	return entry->blocknum >= end->begin && memcmp(&entry->key, end->key, sizeof(RelFork)) == 0;
}

static bool
is_of_database(const CacheEntry *entry, const void *context)
{
	return entry->key.dbOid == *(const Oid *) context;
}

/* Drops blocks [begin, end) of a fork. */
void
file_cache_drop(const RelFork *key, BlockNumber begin, BlockNumber end)
{
	LWLock	   *locked = NULL;
	uint64		position;

	/* An empty cache needs the locks too: a page may be about to enter it. */
	if (cache_table == NULL || begin >= end)
		return;
	if (end - begin > sets_reached())
	{
		ForkEnd		fork_end = {key, begin};

		drop_matching(is_of_fork_end, &fork_end);
		return;
	}
	position = position_of(key, begin);
	for (BlockNumber blocknum = begin; blocknum < end; blocknum++, position++)
	{
		CacheEntry *entry;

		change_lock(&locked, lock_of(position), LW_EXCLUSIVE);
		entry = find(position, key, blocknum);
		if (entry != NULL)
			discard(entry);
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

/* Searches for blocks of relations that were dropped.  Caller holds DROPPED_LOCK. */
static void
search_for_dropped(void)
{
	DroppedRelations *dropped = &cache_table->dropped;

	if (dropped->count > 0 && pg_atomic_read_u64(&cache_table->used) > 0)
	{
		DroppedSearch search = {dropped};

		for (int i = 0; i < dropped->count; i++)
			search.numbers[number_word(dropped->rlocators[i].relNumber)] |=
				number_bit(dropped->rlocators[i].relNumber);
		qsort(dropped->rlocators, dropped->count, sizeof(RelFileLocator), compare_rlocators);
		drop_matching(is_of_dropped, &search);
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
		drop_matching(is_of_database, &dbOid);
}
