/*-------------------------------------------------------------------------
 *
 * file_cache_table.h
 *	  What the file cache knows of its pages, in shared memory.
 *
 * Of the file cache's own files only.  Others use file_cache.h.
 *
 * The cache consists of set-associative segments.  The first has at most 1 GB,
 * and each further one is as large as all before it.  A page maps to one set
 * in each segment, and has an entry in at most one of them.  These sets share
 * a lock, because their numbers are equal modulo the first segment's size.
 *
 * Ways are numbered across segments, in the order in which they lie in the
 * file, and the first nways are in use.  So resizing moves no page, and neither
 * the size of a step nor the memory in use grows with the maximum size.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_FILE_CACHE_TABLE_H
#define OGEL_FILE_CACHE_TABLE_H

#include "common/hashfn.h"
#include "port/atomics.h"
#include "port/pg_bitutils.h"
#include "port/pg_crc32c.h"
#include "relfork.h"
#include "storage/lwlock.h"

#define WAYS			16
#define NPARTITIONS		128
#define SETS_PER_LOCK	16		/* about one read of a scan */
#define LARGEST_USAGE	5
#define MAX_DROPPED		1024
#define MAX_REJECTED	32

typedef enum EntryState
{
	ENTRY_FREE,
	ENTRY_WRITING,				/* one process writes it; not readable */
	ENTRY_DOOMED,				/* the same, but the page is not wanted any
								 * more */
	ENTRY_VALID,
} EntryState;

typedef struct CacheEntry
{
	RelFork		key;
	BlockNumber blocknum;
	pg_crc32c	checksum;
	pg_atomic_uint32 pins;		/* readers of the file; raised under the set's
								 * lock */
	uint8		state;			/* EntryState */
	uint8		usage;
	bool		unrequested;	/* from an extent fill, and not read since */
} CacheEntry;

typedef struct CacheSet
{
	uint16		hand;
	uint16		next_rejected;
	uint16		rejected[MAX_REJECTED]; /* ring of hashes of pages not
										 * admitted */
	CacheEntry	entries[WAYS];
} CacheSet;

typedef enum GroupState
{
	GROUP_EMPTY,
	GROUP_POPULATED,
	GROUP_SAVED,				/* still in an adopted table file */
	GROUP_LOADING,
} GroupState;

/* The lock behind those of the sets */
#define DROPPED_LOCK	NPARTITIONS
#define NLOCKS			(NPARTITIONS + 1)

/* Relations that were dropped and may still have blocks here */
typedef struct DroppedRelations
{
	int			count;
	RelFileLocator rlocators[MAX_DROPPED];
} DroppedRelations;

typedef struct CacheTable
{
	LWLockPadded *locks;		/* NLOCKS */
	uint32		base_sets;		/* in the first segment */
	pg_atomic_uint32 nsegments; /* ever in use; raised before nways */
	pg_atomic_uint32 *groups;	/* GroupState of each SETS_PER_LOCK sets */
	pg_atomic_uint32 nways;		/* in use; read under a set's lock */
	pg_atomic_uint64 used;		/* entries that are not free */
	pg_atomic_uint64 hits;
	pg_atomic_uint64 misses;
	pg_atomic_uint64 writes;
	pg_atomic_uint64 evictions;
	pg_atomic_uint64 bad_checksums;
	pg_atomic_uint64 io_errors;
	DroppedRelations dropped;
	CacheSet	sets[FLEXIBLE_ARRAY_MEMBER];
} CacheTable;

/* NULL when there is no cache */
extern CacheTable *cache_table;

/* In the postmaster.  If the table file is valid, keeps it open and returns true. */
extern bool cache_table_adopt(int file);

/* Reads a group of an adopted table, or waits for its reader.  Does not throw. */
extern void cache_table_load_group(uint32 number);

/* Saves the table, which no process may change any more.  Does not throw. */
extern bool cache_table_write(int file);

/*
 * Blocks of a fork lie in one set after the other, so that all sets get the
 * same number of them.  Scattered by a hash, a tenth of a table that fits just
 * so would find its set full, and in such sets a scan finds nothing again.
 */
static inline uint64
position_of(const RelFork *key, BlockNumber blocknum)
{
	return (uint64) hash_bytes((const unsigned char *) key, sizeof(RelFork)) + blocknum;
}

/* The number of the segment's first set */
static inline uint32
sets_before(uint32 segment)
{
	return segment == 0 ? 0 : cache_table->base_sets << (segment - 1);
}

static inline uint32
sets_in(uint32 segment)
{
	return Max(sets_before(segment), cache_table->base_sets);
}

static inline uint32
segment_of(uint32 number)
{
	return number < cache_table->base_sets ? 0 : pg_leftmost_one_pos32(number / cache_table->base_sets) + 1;
}

/* No later set has ever held a page. */
static inline uint32
sets_reached(void)
{
	return sets_before(pg_atomic_read_u32(&cache_table->nsegments));
}

/* The block of the file at which a way begins */
static inline uint64
blocks_before(uint32 way)
{
	return (uint64) sets_before(way / WAYS) * WAYS + (uint64) (way % WAYS) * sets_in(way / WAYS);
}

/* The number of the set to which a position maps in a segment */
static inline uint32
number_of(uint64 position, uint32 segment)
{
	return sets_before(segment) + position % sets_in(segment);
}

/* Takes a position or the number of a set. */
static inline LWLock *
lock_of(uint64 position)
{
	return &cache_table->locks[position % cache_table->base_sets / SETS_PER_LOCK % NPARTITIONS].lock;
}

/*
 * Has the group of SETS_PER_LOCK sets around this one ever held a page?  Set
 * under the lock of the page.  Searches skip the other groups, because even a
 * read of shared memory makes the kernel allocate it.
 *
 * Must be called before a set is used, because it loads an adopted group.
 */
static inline bool
group_populated(uint32 number)
{
	uint32		state = pg_atomic_read_u32(&cache_table->groups[number / SETS_PER_LOCK]);

	if (unlikely(state > GROUP_POPULATED))
		cache_table_load_group(number / SETS_PER_LOCK);
	pg_read_barrier();
	return state != GROUP_EMPTY;
}

static inline void
set_free(CacheEntry *entry)
{
	entry->state = ENTRY_FREE;
	pg_atomic_fetch_sub_u64(&cache_table->used, 1);
}

/* The page is not wanted any more.  Caller holds the set's lock exclusively. */
static inline void
discard(CacheEntry *entry)
{
	if (entry->state == ENTRY_VALID)
		set_free(entry);
	else if (entry->state == ENTRY_WRITING)
		entry->state = ENTRY_DOOMED;
}

/*
 * Also searches ways that are no longer in use, because they may not have been
 * emptied yet (hazard F1).  Caller holds the position's lock.
 */
static inline CacheEntry *
find(uint64 position, const RelFork *key, BlockNumber blocknum)
{
	for (uint32 segment = pg_atomic_read_u32(&cache_table->nsegments); segment-- > 0;)
	{
		uint32		number = number_of(position, segment);

		if (!group_populated(number))
			continue;
		for (int way = 0; way < WAYS; way++)
		{
			CacheEntry *entry = &cache_table->sets[number].entries[way];

			if (entry->blocknum == blocknum && entry->state != ENTRY_FREE &&
				memcmp(&entry->key, key, sizeof(RelFork)) == 0)
				return entry;
		}
	}
	return NULL;
}

/* Changes to another lock, or none, unless that one is held. */
static inline void
change_lock(LWLock **locked, LWLock *lock, LWLockMode mode)
{
	if (*locked == lock)
		return;
	if (*locked != NULL)
		LWLockRelease(*locked);
	*locked = lock;
	if (lock != NULL)
		LWLockAcquire(lock, mode);
}

#endif							/* OGEL_FILE_CACHE_TABLE_H */
