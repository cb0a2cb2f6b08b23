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
 * A search reads only the 16 tag bytes of each segment's set, and the entries
 * whose tag matches.  A cache of 1 TB has 11 segments.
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
#include "storage/procnumber.h"

#define TABLE_FILE		"ogel_file_cache_table"

#define WAYS			16
#define NPARTITIONS		128
#define SETS_PER_LOCK	16		/* about one read of a scan */
#define LARGEST_USAGE	5
#define MAX_DROPPED		1024
#define MAX_REJECTED	32
#define FORK_BUCKETS	2048
#define COUNTER_STRIPES	16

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
	uint8		tags[WAYS];		/* tag_of() each entry, or 0 if it is free */
	uint16		hand;
	uint16		next_rejected;
	uint16		rejected[MAX_REJECTED]; /* ring of hashes of pages not
										 * admitted */
	CacheEntry	entries[WAYS];
} CacheSet;

typedef enum GroupState
{
	GROUP_EMPTY,
	GROUP_CHANGED,				/* differs from the table file */
	GROUP_DEFERRED,				/* the same, and left to the final save */
	GROUP_UNCHANGED,
	GROUP_SAVED,				/* only in an adopted table file */
	GROUP_LOADING,
} GroupState;

/* A group in the table file */
typedef struct SavedGroup
{
	uint16		npages;			/* 0 if the file's copy must not be read */
	uint16		nways;			/* later ways have been cut off since */
	pg_crc32c	checksum;
} SavedGroup;

typedef struct CacheCounters
{
	pg_atomic_uint64 hits pg_attribute_aligned(PG_CACHE_LINE_SIZE);
	pg_atomic_uint64 misses;
	pg_atomic_uint64 writes;
	pg_atomic_uint64 evictions;
	pg_atomic_uint64 bad_checksums;
	pg_atomic_uint64 io_errors;
} CacheCounters;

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
	SavedGroup *saved_groups;	/* for each of those */
	pg_atomic_uint32 nways;		/* in use; read under a set's lock */

	/*
	 * The entries that are not free.  Every lookup reads the fields above, so
	 * the counters are on other cache lines.
	 */
	pg_atomic_uint64 used pg_attribute_aligned(PG_CACHE_LINE_SIZE);
	CacheCounters counters[COUNTER_STRIPES];
	pg_atomic_uint32 fork_ends[FORK_BUCKETS];
	DroppedRelations dropped;
	CacheSet	sets[FLEXIBLE_ARRAY_MEMBER];
} CacheTable;

/* NULL when there is no cache */
extern CacheTable *cache_table;

/* The size of the first segment in the table file, or 0.  It is not verified yet. */
extern uint32 cache_table_saved_base_sets(void);

/* In the postmaster.  Returns false unless the table file is valid and has this checksum. */
extern bool cache_table_adopt(pg_crc32c checksum);

/* Reads a group of an adopted table, or waits for its reader.  Does not throw. */
extern void cache_table_load_group(uint32 number);

/* Saves a few changed groups from *next on, while the cache is in use.  *next is 0 after the last. */
extern bool cache_table_save_some(uint32 *next);

/* Completes the table file.  No process may change a page any more. */
extern bool cache_table_save(pg_crc32c *checksum);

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

/* Never 0 */
static inline uint8
tag_of(uint64 position)
{
	return Max(murmurhash64(position) >> 56, 1);
}

/* No cached block of the fork has this number or a higher one. */
static inline pg_atomic_uint32 *
fork_end(const RelFork *key)
{
	return &cache_table->fork_ends[position_of(key, 0) % FORK_BUCKETS];
}

static inline CacheCounters *
own_counters(void)
{
	return &cache_table->counters[(uint32) MyProcNumber % COUNTER_STRIPES];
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

	if (unlikely(state >= GROUP_SAVED))
		cache_table_load_group(number / SETS_PER_LOCK);
	pg_read_barrier();
	return state != GROUP_EMPTY;
}

static inline uint32
groups_reached(void)
{
	return (sets_reached() + SETS_PER_LOCK - 1) / SETS_PER_LOCK;
}

static inline uint32
set_number(const CacheEntry *entry)
{
	return ((const char *) entry - (const char *) cache_table->sets) / sizeof(CacheSet);
}

/* The block of the files that belongs to an entry */
static inline uint64
block_of(const CacheEntry *entry)
{
	uint32		number = set_number(entry);
	uint32		segment = segment_of(number);
	uint32		way = segment * WAYS + (entry - cache_table->sets[number].entries);

	return blocks_before(way) + number - sets_before(segment);
}

static inline uint8 *
tag_in_set(const CacheEntry *entry)
{
	CacheSet   *set = &cache_table->sets[set_number(entry)];

	return &set->tags[entry - set->entries];
}

/*
 * Must follow every change of an entry's page or state.  Otherwise the table
 * file would keep the previous entry (hazard F8).
 */
static inline void
note_change(const CacheEntry *entry)
{
	pg_write_barrier();
	pg_atomic_write_u32(&cache_table->groups[set_number(entry) / SETS_PER_LOCK], GROUP_CHANGED);
}

static inline void
set_free(CacheEntry *entry)
{
	*tag_in_set(entry) = 0;
	entry->state = ENTRY_FREE;
	pg_atomic_fetch_sub_u64(&cache_table->used, 1);
	note_change(entry);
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

/* Caller holds the position's lock. */
static inline CacheEntry *
find_in_segment(uint32 segment, uint64 position, const RelFork *key, BlockNumber blocknum)
{
	uint32		number = number_of(position, segment);
	CacheSet   *set = &cache_table->sets[number];
	uint8		tag = tag_of(position);

	if (!group_populated(number))
		return NULL;
	for (uint8 *match = set->tags; (match = memchr(match, tag, set->tags + WAYS - match)) != NULL; match++)
	{
		CacheEntry *entry = &set->entries[match - set->tags];

		if (entry->blocknum == blocknum && memcmp(&entry->key, key, sizeof(RelFork)) == 0)
			return entry;
	}
	return NULL;
}

/*
 * Also searches ways that are no longer in use, because they may not have been
 * emptied yet (hazard F1).  Caller holds the position's lock.
 */
static inline CacheEntry *
find(uint64 position, const RelFork *key, BlockNumber blocknum)
{
	CacheEntry *entry = NULL;

	for (uint32 segment = pg_atomic_read_u32(&cache_table->nsegments); entry == NULL && segment-- > 0;)
		entry = find_in_segment(segment, position, key, blocknum);
	return entry;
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
