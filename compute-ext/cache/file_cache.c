/*-------------------------------------------------------------------------
 *
 * file_cache.c
 *	  Pages of permanent relations on the local disk.
 *
 * A page that leaves the buffer pool, or comes from the page server, is also
 * kept in a local file, so that reading it again needs no round trip.  The
 * file is emptied at start, unless it was kept at a clean stop (kept_cache.c).
 * On the disk it is divided into files of 1 GB (file_cache_io.c).
 *
 * Why no stale page is served.  An entry, once readable, holds what the page
 * server would answer now (or the same version with more hint bits):
 *
 * 1. A version that leaves the buffer pool replaces or removes the entry,
 *	  whether or not writing the file succeeds, before the buffer can be used
 *	  for another page.  So a page that was changed is not read from here
 *	  until its newest version is.  In between, readers find the buffer.
 * 2. An answer of the page server is kept only if the page's last-written LSN
 *	  is not above the not_modified_since of the question, checked under the
 *	  lock of the entry's set.  A writer first raises the last-written LSN and
 *	  then comes here: either the check sees it, or the writer finds the entry
 *	  of the answer and removes it.  This covers reads that bypass the
 *	  buffers (pg_prewarm), readahead and extent fills.
 * 3. Blocks that are truncated, newly added, unlinked or go with their
 *	  database are dropped when that happens (hazard H13).  Those of an unlinked
 *	  relation whose size is not known are searched for later, together with
 *	  those of many others; nobody reads them meanwhile, and if ever the number
 *	  of the relation is used again, its blocks are newly added.
 * 4. A replica that skips a record drops its pages, as a writer would replace
 *	  them: after it has raised their last-written LSN (replay.c).
 *
 * file_cache_table.h describes the layout.  Fewer ways are used when
 * ogel.file_cache_size shrinks, and the end of the file is cut off.
 *
 * Each set evicts by a clock of its own; an entry starts without a
 * use, so that one large scan does not displace what is read again and again.
 * A sequential scan of a relation larger than the cache takes free places only:
 * it would push out its own pages before it comes again, and write all the
 * time.
 *
 * Any other page from the page server evicts an entry only at its second miss.
 * The page is in shared buffers anyway, so a copy would duplicate them, and if
 * the data is much larger than the cache, most copies would never be read.
 *
 * The file is read and written without a lock: readers pin an entry, a writer
 * makes it unreadable meanwhile.  A checksum over key and page guards against
 * a disk that returns something else; a page that fails is fetched anew.
 *
 * Blocks that came one after the other mostly have the same way of
 * consecutive sets, so that they lie one behind the other in the file: such
 * runs are read and written in one call.  The rules above hold for each page
 * by itself: each is looked up, pinned or reserved under its own set's lock.
 * Consecutive sets share locks, of which a process holds one at a time, and
 * nothing throws until all are given back.  (If one lock more could be had for
 * the first page, so it can for the others.)
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "counters.h"
#include "file_cache.h"
#include "file_cache_io.h"
#include "file_cache_table.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "port/pg_bitutils.h"

/* A smaller cache is probably in the kernel's cache, where advice only costs time. */
#define ADVISED_PER_BUFFER	8

/* An entry that this process reads (pinned) or writes (reserved) */
typedef struct Held
{
	CacheEntry *entry;
	LWLock	   *lock;			/* of its set */
	off_t		offset;			/* in the file */
	pg_crc32c	checksum;
	int			index;			/* of its page among the caller's buffers */
} Held;

StaticAssertDecl(FILE_CACHE_MAX_BLOCKS <= PG_IOV_MAX, "a run is read in one call");

/* Where this process found a free place last */
static uint64 last_position = 0;
static uint32 last_way = 0;

static CacheSet *
set_of(uint64 position, uint32 segment)
{
	return &cache_table->sets[number_of(position, segment)];
}

static void
hold(Held *held, CacheEntry *entry, LWLock *lock, int index)
{
	held->entry = entry;
	held->lock = lock;
	held->offset = (off_t) block_of(entry) * BLCKSZ;
	held->checksum = entry->checksum;
	held->index = index;
}

/* How many of them, from the first on, lie one behind the other in the file? */
static int
run_length(const Held *held, int nheld)
{
	int			length = 1;

	while (length < nheld && held[length].offset == held[0].offset + length * (off_t) BLCKSZ &&
		   held[length].offset % CACHE_FILE_BYTES != 0)
		length++;
	return length;
}

static void
fill_iovec(struct iovec *pages, const Held *held, int nheld, void *const *buffers)
{
	for (int i = 0; i < nheld; i++)
	{
		pages[i].iov_base = buffers[held[i].index];
		pages[i].iov_len = BLCKSZ;
	}
}

static bool
is_free(CacheEntry *entry)
{
	return entry->state == ENTRY_FREE && pg_atomic_read_u32(&entry->pins) == 0;
}

/*
 * The way that continues the run of the previous block, or else the lowest free
 * one; nways if none is free.  Preferring low ways keeps the file dense.  With
 * a hole after every few pages it would have an extent for each, and a file
 * system can take minutes to delete that many.
 */
static uint32
find_free_way(uint64 position, uint32 nways)
{
	if (position == last_position + 1 && last_way < nways &&
		is_free(&set_of(position, last_way / WAYS)->entries[last_way % WAYS]))
		return last_way;
	for (uint32 first = 0; first < nways; first += WAYS)
	{
		uint32		number = number_of(position, first / WAYS);
		CacheSet   *set = &cache_table->sets[number];
		uint8	   *end = set->tags + Min(nways - first, WAYS);

		if (!group_populated(number))
			return first;
		for (uint8 *tag = set->tags; (tag = memchr(tag, 0, end - tag)) != NULL; tag++)
			if (is_free(&set->entries[tag - set->tags]))
				return first + (tag - set->tags);
	}
	return nways;
}

/*
 * Records a miss in a full set, and returns whether the same page was among its
 * latest misses.  Caller holds the set's lock exclusively.
 */
static bool
record_miss(CacheSet *set, uint64 position, uint32 history)
{
	uint16		hash = murmurhash32((uint32) position) | 1;
	uint32		length = Min(history, MAX_REJECTED);

	for (uint32 i = 0; i < length; i++)
		if (set->rejected[i] == hash)
		{
			set->rejected[i] = 0;
			return true;
		}
	set->next_rejected = (set->next_rejected + 1) % length;
	set->rejected[set->next_rejected] = hash;
	return false;
}

static bool
is_evictable(CacheEntry *entry)
{
	return entry->state == ENTRY_VALID && pg_atomic_read_u32(&entry->pins) == 0;
}

static CacheEntry *
evict_entry(CacheEntry *entry)
{
	pg_atomic_fetch_add_u64(&own_counters()->evictions, 1);
	set_free(entry);
	return entry;
}

/* Frees one of the set's first nways entries; NULL when all are busy. */
static CacheEntry *
evict(CacheSet *set, uint32 nways)
{
	for (uint32 step = 0; step < nways * (LARGEST_USAGE + 1); step++)
	{
		CacheEntry *entry = &set->entries[set->hand % nways];

		set->hand = (set->hand + 1) % nways;
		if (!is_evictable(entry))
			continue;
		if (entry->usage == 0)
			return evict_entry(entry);
		entry->usage--;
	}
	return NULL;
}

/*
 * An entry to be overwritten, or NULL when the page is not admitted.  Caller
 * holds the position's lock exclusively.
 */
static CacheEntry *
find_place(uint64 position, Admission admission)
{
	uint32		nways = pg_atomic_read_u32(&cache_table->nways);
	uint32		way = find_free_way(position, nways);
	uint64		capacity = blocks_before(nways);
	uint32		segment;
	CacheSet   *set;

	if (way < nways)
	{
		last_position = position;
		last_way = way;
		return &set_of(position, way / WAYS)->entries[way % WAYS];
	}
	if (nways == 0 || admission == ADMIT_IF_FREE || admission == ADMIT_UNREQUESTED)
		return NULL;

	/* Segments take evictions in proportion to their ways' sizes. */
	segment = segment_of(murmurhash64(position / SETS_PER_LOCK) % capacity / WAYS);
	set = set_of(position, segment);
	nways = Min(nways - segment * WAYS, WAYS);
	for (CacheEntry *entry = set->entries; entry < set->entries + nways; entry++)
		if (entry->unrequested && is_evictable(entry))
			return evict_entry(entry);

	/*
	 * The history covers as many misses as shared buffers and this cache hold
	 * together, since a page cannot miss again while it is in shared buffers.
	 */
	if (admission == ADMIT_AT_SECOND_MISS &&
		!record_miss(set, position, nways + (uint64) NBuffers * nways / capacity + 1))
		return NULL;
	return evict(set, nways);
}

/* Is there a cache to be used by this process now? */
static bool
usable(void)
{
	if (cache_table == NULL || !IsUnderPostmaster)
		return false;
	/* what may throw is done where that is allowed */
	if (CritSectionCount == 0)
		file_cache_io_prepare();
	return pg_atomic_read_u32(&cache_table->nways) > 0;
}

/*
 * Is the page here?  Asked ahead of time, when the answer may change anyway
 * before it is of use: so it is given without a lock.
 */
bool
file_cache_contains(const RelFork *key, BlockNumber blocknum)
{
	CacheEntry *entry;

	if (!usable())
		return false;
	entry = find(position_of(key, blocknum), key, blocknum);
	return entry != NULL && entry->state == ENTRY_VALID;
}

/* Asks the kernel to read those of the blocks that are here.  Takes no lock either. */
void
file_cache_prefetch(const RelFork *key, BlockNumber first, int nblocks)
{
	uint64		position;
	uint64		begin = 0;
	uint64		end = 0;

	if (!usable() || pg_atomic_read_u64(&cache_table->used) < (uint64) NBuffers * ADVISED_PER_BUFFER)
		return;
	position = position_of(key, first);
	for (int i = 0; i < nblocks; i++)
	{
		CacheEntry *entry = find(position + i, key, first + i);
		uint64		block;

		if (entry == NULL || entry->state != ENTRY_VALID)
			continue;
		block = block_of(entry);
		if (block != end || block * BLCKSZ % CACHE_FILE_BYTES == 0)
		{
			file_cache_io_prefetch(begin * BLCKSZ, (end - begin) * BLCKSZ);
			begin = block;
		}
		end = block + 1;
	}
	file_cache_io_prefetch(begin * BLCKSZ, (end - begin) * BLCKSZ);
}

/* Would the page find a free entry?  Also given without a lock. */
bool
file_cache_has_room(const RelFork *key, BlockNumber blocknum)
{
	uint32		nways = usable() ? pg_atomic_read_u32(&cache_table->nways) : 0;

	return find_free_way(position_of(key, blocknum), nways) < nways;
}

/* The bytes at the entry's place did not match: nobody shall try them again. */
static void
drop_damaged(CacheEntry *entry, LWLock *lock, const RelFork *key, BlockNumber blocknum)
{
	LWLockAcquire(lock, LW_EXCLUSIVE);
	if (entry->state == ENTRY_VALID && entry->blocknum == blocknum &&
		memcmp(&entry->key, key, sizeof(RelFork)) == 0)
		set_free(entry);
	LWLockRelease(lock);
}

/* Finds the blocks whose bits are set in wanted and pins their places; returns how many. */
static int
pin(Held *held, const RelFork *key, BlockNumber first, uint64 wanted, int *unrequested)
{
	uint64		position = position_of(key, first);
	LWLock	   *locked = NULL;
	int			nheld = 0;

	for (int i = 0; i < FILE_CACHE_MAX_BLOCKS && wanted >> i != 0; i++, position++)
	{
		LWLock	   *lock = lock_of(position);
		CacheEntry *entry;

		if ((wanted >> i & 1) == 0)
			continue;
		change_lock(&locked, lock, LW_SHARED);
		entry = find(position, key, first + i);
		if (entry == NULL || entry->state != ENTRY_VALID)
			continue;
		pg_atomic_fetch_add_u32(&entry->pins, 1);
		/* a lost increment among readers does no harm */
		if (entry->unrequested)
		{
			entry->unrequested = false;
			(*unrequested)++;
			note_change(entry);
		}
		else if (entry->usage < LARGEST_USAGE)
			entry->usage++;
		hold(&held[nheld++], entry, lock, i);
	}
	change_lock(&locked, NULL, LW_SHARED);
	return nheld;
}

/* Reads the pages of pinned entries that form a run, and unpins them. */
static uint64
read_run(const RelFork *key, BlockNumber first, void *const *buffers, const Held *held, int nheld)
{
	struct iovec pages[FILE_CACHE_MAX_BLOCKS];
	int			nread;
	uint64		found = 0;

	fill_iovec(pages, held, nheld, buffers);
	nread = file_cache_io_read(held->offset, pages, nheld);
	for (int i = 0; i < nheld; i++)
	{
		BlockNumber blocknum = first + held[i].index;
		bool		good = i < nread &&
			EQ_CRC32C(held[i].checksum, file_cache_io_checksum(key, blocknum, pages[i].iov_base));

		pg_atomic_fetch_sub_u32(&held[i].entry->pins, 1);
		if (good)
			found |= UINT64CONST(1) << held[i].index;
		else
		{
			pg_atomic_fetch_add_u64(i < nread ? &own_counters()->bad_checksums : &own_counters()->io_errors, 1);
			drop_damaged(held[i].entry, held[i].lock, key, blocknum);
		}
	}
	return found;
}

/*
 * Reads what is here of the blocks from the first on whose bits are set in
 * wanted, and says which were.  Adds the first reads of pages from extent
 * fills to *unrequested.
 */
uint64
file_cache_readv(const RelFork *key, BlockNumber first, void *const *buffers, uint64 wanted, int *unrequested)
{
	Held		held[FILE_CACHE_MAX_BLOCKS];
	int			nheld;
	int			length;
	uint64		found = 0;

	if (wanted == 0 || !usable())
		return 0;
	nheld = pin(held, key, first, wanted, unrequested);
	for (int i = 0; i < nheld; i += length)
	{
		length = run_length(held + i, nheld - i);
		found |= read_run(key, first, buffers, held + i, length);
	}
	if (found != wanted)
		pg_atomic_fetch_add_u64(&own_counters()->misses, pg_popcount64(wanted & ~found));
	if (found != 0)
	{
		pg_atomic_fetch_add_u64(&own_counters()->hits, pg_popcount64(found));
		counters_file_cache_hits(pg_popcount64(found));
	}
	return found;
}

static void
raise_fork_end(const RelFork *key, BlockNumber end)
{
	pg_atomic_uint32 *bound = fork_end(key);
	uint32		current = pg_atomic_read_u32(bound);

	while (current < end && !pg_atomic_compare_exchange_u32(bound, &current, end))
		continue;
}

/*
 * Makes room for the page and an unreadable entry for it; NULL when it is not
 * kept.  An earlier entry of the same page is gone in any case.  Caller holds
 * the set's lock exclusively.
 */
static CacheEntry *
reserve(uint64 position, const RelFork *key, BlockNumber blocknum, Admission admission)
{
	CacheEntry *entry = find(position, key, blocknum);

	if (entry != NULL)
	{
		uint8		usage = entry->usage;

		discard(entry);
		/* somebody is at work at its place, which therefore has to be left */
		if (entry->state != ENTRY_FREE || pg_atomic_read_u32(&entry->pins) != 0 ||
			block_of(entry) >= file_cache_capacity())
			return NULL;
		entry->usage = usage;
	}
	else
	{
		if ((entry = find_place(position, admission)) == NULL)
			return NULL;
		entry->usage = 0;
	}
	raise_fork_end(key, blocknum + 1);
	entry->key = *key;
	entry->blocknum = blocknum;
	entry->unrequested = admission == ADMIT_UNREQUESTED;
	entry->state = ENTRY_WRITING;
	*tag_in_set(entry) = tag_of(position);
	note_change(entry);
	pg_atomic_fetch_add_u64(&cache_table->used, 1);
	return entry;
}

/*
 * Makes reserved places readable, as many from the first on as were written,
 * and gives up the others.
 */
static void
publish(const Held *held, int nheld, int nwritten)
{
	LWLock	   *locked = NULL;

	for (int i = 0; i < nheld; i++)
	{
		CacheEntry *entry = held[i].entry;

		change_lock(&locked, held[i].lock, LW_EXCLUSIVE);
		if (i < nwritten && entry->state == ENTRY_WRITING)
		{
			entry->checksum = held[i].checksum;
			entry->state = ENTRY_VALID;
			note_change(entry);
		}
		else
			set_free(entry);
	}
	change_lock(&locked, NULL, LW_EXCLUSIVE);
	pg_atomic_fetch_add_u64(&own_counters()->writes, nwritten);
	if (nwritten < nheld)
		pg_atomic_fetch_add_u64(&own_counters()->io_errors, nheld - nwritten);
}

/* Writes pages into reserved places that form a run. */
static void
write_run(void *const *buffers, Held *held, int nheld)
{
	struct iovec pages[FILE_CACHE_MAX_BLOCKS];

	fill_iovec(pages, held, nheld, buffers);
	for (int i = 0; i < nheld; i++)
		held[i].checksum = file_cache_io_checksum(&held[i].entry->key, held[i].entry->blocknum,
												  pages[i].iov_base);
	publish(held, nheld, file_cache_io_write(held->offset, pages, nheld));
}

void
file_cache_write(const RelFork *key, BlockNumber blocknum, const void *page)
{
	LWLock	   *lock;
	uint64		position;
	CacheEntry *entry;
	Held		held;
	void	   *buffer = unconstify(void *, page);

	if (!usable())
	{
		/* A cache of size 0 may not have been emptied yet (hazard F1). */
		file_cache_drop(key, blocknum, blocknum + 1);
		return;
	}
	position = position_of(key, blocknum);
	lock = lock_of(position);
	LWLockAcquire(lock, LW_EXCLUSIVE);
	entry = reserve(position, key, blocknum, ADMIT_ALWAYS);
	LWLockRelease(lock);
	if (entry == NULL)
		return;
	hold(&held, entry, lock, 0);
	write_run(&buffer, &held, 1);
}

/*
 * Reserves places for the answers that are to be kept (rule 2); returns how
 * many.  A look at the last-written LSNs serves all blocks whose sets have the
 * same lock: writers of any of them raise them before and need that lock after.
 */
static int
reserve_for_answers(Held *held, const RelFork *key, BlockNumber first, uint64 answered,
					const XLogRecPtr *not_modified_since, Admission admission)
{
	uint64		position = position_of(key, first);
	BlockNumber last = first + pg_leftmost_one_pos64(answered);
	LWLock	   *locked = NULL;
	XLogRecPtr	last_written = InvalidXLogRecPtr;
	int			nheld = 0;

	for (int i = 0; i < FILE_CACHE_MAX_BLOCKS && answered >> i != 0; i++, position++)
	{
		LWLock	   *lock = lock_of(position);
		CacheEntry *entry;

		if ((answered >> i & 1) == 0)
			continue;
		if (lock != locked)
		{
			change_lock(&locked, lock, LW_EXCLUSIVE);
			last_written = lwlsn_of_pages(key, first + i, last);
		}
		/* a version kept by a writer is at least as new */
		if (find(position, key, first + i) != NULL ||
			(last_written > not_modified_since[i] &&
			 lwlsn_of_page(key, first + i) > not_modified_since[i]))
			continue;
		entry = reserve(position, key, first + i, admission);
		if (entry != NULL)
			hold(&held[nheld++], entry, lock, i);
	}
	change_lock(&locked, NULL, LW_EXCLUSIVE);
	return nheld;
}

void
file_cache_write_answers(const RelFork *key, BlockNumber first, void *const *buffers,
						 uint64 answered, const XLogRecPtr *not_modified_since, Admission admission)
{
	Held		held[FILE_CACHE_MAX_BLOCKS];
	int			nheld;
	int			length;

	if (answered == 0 || !usable() ||
		(admission == ADMIT_IF_FREE && pg_atomic_read_u64(&cache_table->used) >= file_cache_capacity()))
		return;
	nheld = reserve_for_answers(held, key, first, answered, not_modified_since, admission);
	for (int i = 0; i < nheld; i += length)
	{
		length = run_length(held + i, nheld - i);
		write_run(buffers, held + i, length);
	}
}
