/*-------------------------------------------------------------------------
 *
 * lwlsn.c
 *	  Last-written LSNs: how new a page or a size must be when it is read.
 *
 * A page that left the buffer pool comes back from the page server, which
 * lags behind.  Without a lower bound it could answer with a version that
 * misses our own last change.  The bound is kept here: for each range of
 * pages, the highest LSN of a page of the range that was written out.
 *
 * Rule: the answer is at least the LSN of the last change of that page that
 * this server made.  Any doubt rounds up, which costs waiting, never data.
 *
 * The table has a fixed size and is set-associative: an entry's hash names
 * its set.  A set that overflows raises its own floor to the lowest LSN that it
 * drops, and no answer from that set is below its floor.  One floor for all
 * sets would follow the fullest one, and make every read wait for recent WAL.
 * The table's floor starts at ogel.start_lsn: what earlier servers of the
 * branch wrote lies below it.  Nothing is allocated, so truncation may call in
 * from a critical section.
 *
 * An entry also records which pages of its range were written.  So a page that
 * was prefetched stays usable when its neighbor is written.
 *
 * Besides page ranges there are two kinds of entry per fork: one for its size
 * and existence, and one that holds for all its pages (truncation, removal).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "change_count.h"
#include "common/hashfn.h"
#include "guc.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "port/atomics.h"
#include "port/pg_bitutils.h"
#include "storage/shmem.h"
#include "storage/spin.h"

/* One entry covers 32 blocks (256 kB), about one read of a scan */
#define PAGES_PER_RANGE		32

/* Not ranges of pages: the highest real one is MaxBlockNumber / 32 */
#define RANGE_SIZE			((uint32) 0xFFFFFFFF)
#define RANGE_ALL_PAGES		((uint32) 0xFFFFFFFE)

#define ANY_PAGE			PG_UINT32_MAX

#define WAYS				8

/* By default, the table has one entry per shared buffer, within these limits. */
#define MIN_DEFAULT_ENTRIES	131072
#define MAX_DEFAULT_ENTRIES	(16 * 1024 * 1024)

typedef struct LwlsnEntry
{
	RelFork		key;
	uint32		range;
	uint32		pages;			/* a bit for each one written since the entry
								 * exists */
	XLogRecPtr	lsn;			/* invalid = free */
} LwlsnEntry;

typedef struct LwlsnSet
{
	slock_t		mutex;
	ChangeCount changes;
	XLogRecPtr	floor;
	LwlsnEntry	entries[WAYS];
} LwlsnSet;

typedef struct LwlsnTable
{
	pg_atomic_uint64 floor;
	uint32		nsets;			/* power of two */
	LwlsnSet	sets[FLEXIBLE_ARRAY_MEMBER];
} LwlsnTable;

static LwlsnTable *table = NULL;

static uint32
set_count(void)
{
	int			entries = ogel_lwlsn_cache_size;

	if (entries < 0)
		entries = Min(Max(NBuffers, MIN_DEFAULT_ENTRIES), MAX_DEFAULT_ENTRIES);
	return pg_nextpower2_32(Max(entries / WAYS, 1));
}

Size
lwlsn_shmem_size(void)
{
	return add_size(offsetof(LwlsnTable, sets), mul_size(set_count(), sizeof(LwlsnSet)));
}

void
lwlsn_shmem_init(void)
{
	bool		found;

	table = ShmemInitStruct("ogel last-written LSNs", lwlsn_shmem_size(), &found);
	if (found)
		return;

	/*
	 * All else starts at zero, free mutexes included, as fresh shared memory
	 * does: see file_cache_shmem_init.
	 */
	pg_atomic_init_u64(&table->floor, lsn_record_end(ogel_start_lsn));
	table->nsets = set_count();
}

/*
 * The end of the record that ends at lsn.  The position behind a page header
 * names no record end: nothing would ever arrive exactly there, and a flush
 * up to it would be refused.
 */
XLogRecPtr
lsn_record_end(XLogRecPtr lsn)
{
	uint32		page_offset = lsn % XLOG_BLCKSZ;
	uint32		segment_offset = XLogSegmentOffset(lsn, wal_segment_size);

	if (segment_offset == SizeOfXLogLongPHD ||
		(page_offset == SizeOfXLogShortPHD && segment_offset != page_offset))
		return lsn - page_offset;
	return lsn;
}

/*
 * Upper bound of the LSN of every record inserted so far.  For a replica's
 * startup process that is the one which it works on (hazard H58).
 */
XLogRecPtr
lsn_insert_position(void)
{
	if (RecoveryInProgress())
		return lsn_record_end(AmStartupProcess() ? GetCurrentReplayRecPtr(NULL) : GetXLogReplayRecPtr(NULL));
	return lsn_record_end(GetXLogInsertRecPtr());
}

static LwlsnSet *
set_of(const RelFork *key, uint32 range)
{
	uint32		hash;

	hash = hash_combine(hash_bytes((const unsigned char *) key, sizeof(RelFork)),
						murmurhash32(range));
	return &table->sets[hash & (table->nsets - 1)];
}

static void
raise_floor(XLogRecPtr lsn)
{
	uint64		floor = pg_atomic_read_u64(&table->floor);

	while (floor < lsn &&
		   !pg_atomic_compare_exchange_u64(&table->floor, &floor, lsn))
		;
}

static LwlsnEntry *
find(LwlsnSet *set, const RelFork *key, uint32 range)
{
	for (LwlsnEntry *entry = set->entries; entry < set->entries + WAYS; entry++)
		if (entry->range == range && entry->lsn != InvalidXLogRecPtr &&
			memcmp(&entry->key, key, sizeof(RelFork)) == 0)
			return entry;
	return NULL;
}

/* Caller holds the set's mutex. */
static void
insert(LwlsnSet *set, const RelFork *key, uint32 range, uint32 pages, XLogRecPtr lsn)
{
	LwlsnEntry *oldest = set->entries;

	for (LwlsnEntry *entry = set->entries + 1; entry < set->entries + WAYS; entry++)
		if (entry->lsn < oldest->lsn)
			oldest = entry;
	set->floor = Max(set->floor, Min(oldest->lsn, lsn));
	if (lsn <= set->floor)
		return;
	oldest->key = *key;
	oldest->range = range;
	oldest->pages = pages;
	oldest->lsn = lsn;
}

static void
remember(const RelFork *key, uint32 range, uint32 pages, XLogRecPtr lsn)
{
	LwlsnSet   *set = set_of(key, range);
	LwlsnEntry *entry;

	lsn = lsn_record_end(lsn);
	if (lsn <= pg_atomic_read_u64(&table->floor))
		return;

	SpinLockAcquire(&set->mutex);
	change_begin(&set->changes);
	if ((entry = find(set, key, range)) != NULL)
	{
		entry->pages |= pages;
		entry->lsn = Max(entry->lsn, lsn);
	}
	else
		insert(set, key, range, pages, lsn);
	change_end(&set->changes);
	SpinLockRelease(&set->mutex);
}

static XLogRecPtr
read_set(LwlsnSet *set, const RelFork *key, uint32 range, uint32 pages)
{
	const LwlsnEntry *entry = find(set, key, range);

	return entry != NULL && (entry->pages & pages) != 0 ? Max(entry->lsn, set->floor) : set->floor;
}

/* Every miss of a relation looks up its RANGE_ALL_PAGES, so this usually takes no lock. */
static XLogRecPtr
lookup_pages(const RelFork *key, uint32 range, uint32 pages)
{
	LwlsnSet   *set = set_of(key, range);
	uint32		changes = unlocked_read_begin(&set->changes);
	XLogRecPtr	lsn = read_set(set, key, range, pages);
	XLogRecPtr	floor;

	if (!unlocked_read_is_valid(&set->changes, changes))
	{
		SpinLockAcquire(&set->mutex);
		lsn = read_set(set, key, range, pages);
		SpinLockRelease(&set->mutex);
	}
	floor = pg_atomic_read_u64(&table->floor);
	return Max(lsn, floor);
}

static XLogRecPtr
lookup(const RelFork *key, uint32 range)
{
	return lookup_pages(key, range, ANY_PAGE);
}

static uint32
bit_of(BlockNumber blocknum)
{
	return (uint32) 1 << (blocknum % PAGES_PER_RANGE);
}

void
lwlsn_set_page(const RelFork *key, BlockNumber blocknum, XLogRecPtr lsn)
{
	remember(key, blocknum / PAGES_PER_RANGE, bit_of(blocknum), lsn);
}

void
lwlsn_set_size(const RelFork *key, XLogRecPtr lsn)
{
	remember(key, RANGE_SIZE, ANY_PAGE, lsn);
}

void
lwlsn_set_all_pages(const RelFork *key, XLogRecPtr lsn)
{
	remember(key, RANGE_ALL_PAGES, ANY_PAGE, lsn);
}

void
lwlsn_set_everything(XLogRecPtr lsn)
{
	raise_floor(lsn_record_end(lsn));
}

/*
 * The page server never sees WAL that is not flushed here: asking for it
 * would wait for ever.
 */
static XLogRecPtr
flushed(XLogRecPtr lsn)
{
	if (!RecoveryInProgress() && XLogNeedsFlush(lsn))
		XLogFlush(lsn);
	return lsn;
}

XLogRecPtr
lwlsn_for_pages(const RelFork *key, const BlockNumber *blocks, int nblocks)
{
	XLogRecPtr	lsn = lookup(key, RANGE_ALL_PAGES);
	uint32		last_range = RANGE_ALL_PAGES;

	for (int i = 0; i < nblocks; i++)
	{
		uint32		range = blocks[i] / PAGES_PER_RANGE;

		if (range != last_range)
			lsn = Max(lsn, lookup(key, range));
		last_range = range;
	}
	return flushed(lsn);
}

XLogRecPtr
lwlsn_of_page(const RelFork *key, BlockNumber blocknum)
{
	XLogRecPtr	all = lookup(key, RANGE_ALL_PAGES);
	XLogRecPtr	own = lookup_pages(key, blocknum / PAGES_PER_RANGE, bit_of(blocknum));

	return Max(all, own);
}

XLogRecPtr
lwlsn_of_pages(const RelFork *key, BlockNumber first, BlockNumber last)
{
	XLogRecPtr	lsn = lookup(key, RANGE_ALL_PAGES);

	for (uint32 range = first / PAGES_PER_RANGE; range <= last / PAGES_PER_RANGE; range++)
		lsn = Max(lsn, lookup(key, range));
	return lsn;
}

XLogRecPtr
lwlsn_for_size(const RelFork *key)
{
	return flushed(lookup(key, RANGE_SIZE));
}

/* For questions about more than one relation: all that was written so far. */
XLogRecPtr
lwlsn_for_everything(void)
{
	return flushed(lsn_insert_position());
}
