/*-------------------------------------------------------------------------
 *
 * relation_fill.c
 *	  Streams relations that are read at random into the file cache.
 *
 * An extent fill blocks its statement, so the pageserver, the network and the
 * backend take turns.  A background worker keeps several requests in flight,
 * and loads a page at a fraction of that cost.
 *
 * The time that statements wait for random reads of a relation is its credit,
 * which the worker spends on streaming it.  So useless streaming takes at most
 * a small multiple of the time that was lost anyway, and ends soon after the
 * misses do.  Ascending reads earn credit only when the process jumps backward,
 * because a single scan does not return to the pages that it has skipped.
 *
 * A scan or a join that will read most of a table earns credit too.  The worker
 * then starts at the end and moves toward the scan, so they share the work of
 * decompressing and caching, and do not request the same pages.
 *
 * The worker uses only free entries of the file cache, and holds no lock on
 * the relation: rule 2 of file_cache.c keeps out pages that were written,
 * truncated or dropped meanwhile (hazard F2).  It retries nothing.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/transam.h"
#include "access/xact.h"
#include "file_cache.h"
#include "guc.h"
#include "hot_pages.h"
#include "miscadmin.h"
#include "page_connection.h"
#include "postmaster/bgworker.h"
#include "readahead.h"
#include "relation_fill.h"
#include "relsize.h"
#include "storage/bufpage.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "tcop/tcopprot.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#define NRELATIONS		32
#define BATCH_BLOCKS	FILE_CACHE_MAX_BLOCKS
#define IN_FLIGHT		8

/* A pass descends by stripes of this many ascending batches; a power of two. */
#define STRIPE_BATCHES	8
#define STRIPE_BLOCKS	(STRIPE_BATCHES * BATCH_BLOCKS)

/* A smaller relation is cached before a worker could help. */
#define MIN_BLOCKS		2048

/* Streaming starts after this many misses, and one more per BLOCKS_PER_MISS. */
#define MIN_MISSES		32
#define BLOCKS_PER_MISS	2048

#define CREDIT_FACTOR	2
#define MAX_CREDIT_US	100000

/* A longer wait is for the object store, or for an overloaded pageserver (hazard F3). */
#define MAX_WAIT_US		10000

#define POLL_MS			5
#define IDLE_EXIT_MS	500
#define RELAUNCH_MS		1000

typedef struct Candidate
{
	RelFork		key;
	uint64		last_jump;		/* in FillState.jumps */
	uint32		misses;			/* since the last pass */
	int64		credit_us;

	/* The current pass wraps around at nblocks. */
	BlockNumber nblocks;
	uint32		position;		/* in batches */
	uint32		batches_left;
}			Candidate;

typedef struct FillState
{
	slock_t		mutex;
	bool		has_worker;
	TimestampTz next_launch;
	uint64		jumps;
	Candidate	candidates[NRELATIONS];
} FillState;

/* Misses of one process in one relation, in ascending order of blocks */
typedef struct Ascent
{
	RelFileNumber relation;
	BlockNumber last;
	uint32		misses;
	int64		waited_us;
}			Ascent;

typedef struct FullScan
{
	RelFileNumber relation;
	TimestampTz statement;
}			FullScan;

typedef struct Batch
{
	RelFork		key;
	BlockNumber first;
	uint64		blocks;			/* a bit for each one that was requested */
} Batch;

static FillState *state = NULL;

/* Both by relation number; a collision loses only a hint. */
static Ascent ascents[61];
static FullScan scans[61];

PGDLLEXPORT void relation_fill_main(Datum arg);

Size
relation_fill_shmem_size(void)
{
	return sizeof(FillState);
}

void
relation_fill_shmem_init(void)
{
	bool		found;

	/* The rest starts at zero: see file_cache_shmem_init. */
	state = ShmemInitStruct("ogel relation fill", sizeof(FillState), &found);
	if (!found)
		SpinLockInit(&state->mutex);
}

static Candidate *
find_candidate(const RelFork *key)
{
	for (int i = 0; i < NRELATIONS; i++)
		if (memcmp(&state->candidates[i].key, key, sizeof(RelFork)) == 0)
			return &state->candidates[i];
	return NULL;
}

static Candidate *
replace_oldest(const RelFork *key)
{
	Candidate  *oldest = state->candidates;

	for (int i = 1; i < NRELATIONS; i++)
		if (state->candidates[i].last_jump < oldest->last_jump)
			oldest = &state->candidates[i];
	memset(oldest, 0, sizeof(*oldest));
	oldest->key = *key;
	return oldest;
}

/* The last eighth is left to pages that statements have requested. */
static bool
has_room(void)
{
	return file_cache_used() < file_cache_capacity() - file_cache_capacity() / 8;
}

/* Without a lock, because the answer only tunes other prefetching. */
bool
relation_fill_is_active(const RelFork *key)
{
	Candidate  *candidate = state->has_worker ? find_candidate(key) : NULL;

	return candidate != NULL && candidate->batches_left > 0;
}

static void
launch_worker(void)
{
	BackgroundWorker worker = {
		.bgw_name = "ogel relation loader",
		.bgw_type = "ogel relation loader",
		.bgw_flags = BGWORKER_SHMEM_ACCESS,
		.bgw_start_time = BgWorkerStart_RecoveryFinished,
		.bgw_restart_time = BGW_NEVER_RESTART,
		.bgw_library_name = "ogel",
		.bgw_function_name = "relation_fill_main",
	};

	/* Without a free slot, a later miss tries again. */
	(void) RegisterDynamicBackgroundWorker(&worker, NULL);
}

void
relation_fill_expect_scan(RelFileNumber relation)
{
	scans[relation % lengthof(scans)] = (FullScan)
	{
		relation, GetCurrentStatementStartTimestamp()
	};
}

static bool
is_scanned(RelFileNumber relation)
{
	const		FullScan *scan = &scans[relation % lengthof(scans)];

	return scan->relation == relation && scan->statement == GetCurrentStatementStartTimestamp();
}

static uint32
batches_in(BlockNumber nblocks)
{
	return ((nblocks - 1) / STRIPE_BLOCKS + 1) * STRIPE_BATCHES;
}

/* Adds a miss to this process's ascent.  Returns the ascent that it ends, if any. */
static Ascent
end_ascent(const RelFork *key, BlockNumber blocknum, uint64 waited_us)
{
	Ascent	   *ascent = &ascents[key->relNumber % lengthof(ascents)];
	Ascent		ended = {0};

	/* Shorter jumps stay within a region, for which extent fills suffice. */
	BlockNumber min_jump = Max(ascent->last / 16, STRIPE_BLOCKS);

	if (ascent->relation != key->relNumber || (uint64) blocknum + min_jump < ascent->last ||
		is_scanned(key->relNumber))
	{
		if (ascent->relation == key->relNumber)
			ended = *ascent;
		*ascent = (Ascent)
		{
			key->relNumber
		};
	}
	ascent->last = blocknum;
	if (waited_us <= MAX_WAIT_US)
	{
		ascent->misses++;
		ascent->waited_us += waited_us;
	}
	return ended;
}

void
relation_fill_waited(const RelFork *key, BlockNumber blocknum, uint64 waited_us)
{
	Ascent		ended = end_ascent(key, blocknum, waited_us);
	Candidate  *candidate;
	bool		scanned = is_scanned(key->relNumber);
	RelSize		size;
	TimestampTz now;
	bool		launches;

	hot_pages_missed(key, ended.misses > 0 && !scanned, scanned);
	if (ogel_follows || key->relNumber < FirstNormalObjectId || ended.misses == 0 ||
		!has_room() || !relsize_lookup(key, &size) || blocknum >= size.logged ||
		size.logged < MIN_BLOCKS || (uint64) size.logged * BLCKSZ > (uint64) ogel_file_cache_max_size << 20)
		return;
	now = GetCurrentTimestamp();

	SpinLockAcquire(&state->mutex);
	if ((candidate = find_candidate(key)) == NULL)
		candidate = replace_oldest(key);
	candidate->last_jump = ++state->jumps;
	candidate->credit_us = Min(candidate->credit_us + CREDIT_FACTOR * ended.waited_us, MAX_CREDIT_US);
	if (candidate->batches_left == 0)
		candidate->misses += Min(ended.misses, MIN_MISSES / 4);
	if (candidate->misses >= MIN_MISSES + size.logged / BLOCKS_PER_MISS)
	{
		candidate->misses = 0;
		candidate->nblocks = size.logged;
		candidate->position = batches_in(scanned ? size.logged : blocknum + 1);
		candidate->batches_left = batches_in(size.logged);
	}
	launches = candidate->batches_left > 0 && !state->has_worker && now >= state->next_launch;
	if (launches)
		state->next_launch = TimestampTzPlusMilliseconds(now, RELAUNCH_MS);
	SpinLockRelease(&state->mutex);

	if (launches)
		launch_worker();
}

/* The relation that needs the fewest batches comes first, because it stops missing soonest. */
static bool
choose_batch(Batch *batch, BlockNumber *nblocks)
{
	Candidate  *best = NULL;

	SpinLockAcquire(&state->mutex);
	for (Candidate * one = state->candidates; one < state->candidates + NRELATIONS; one++)
		if (one->batches_left > 0 && one->credit_us > 0 && (best == NULL || one->batches_left < best->batches_left))
			best = one;
	if (best != NULL)
	{
		best->position = (best->position == 0 ? batches_in(best->nblocks) : best->position) - 1;
		best->batches_left--;
		*batch = (Batch)
		{
			best->key, (best->position ^ (STRIPE_BATCHES - 1)) * BATCH_BLOCKS, 0
		};
		*nblocks = best->nblocks;
	}
	SpinLockRelease(&state->mutex);
	return best != NULL;
}

static bool
request_batch(Batch *batch)
{
	BlockNumber nblocks = 0;

	if (!has_room() || !choose_batch(batch, &nblocks))
		return false;
	for (BlockNumber block = batch->first; block < nblocks && block - batch->first < BATCH_BLOCKS; block++)
		if (readahead_is_remote(&batch->key, block) && file_cache_has_room(&batch->key, block))
		{
			readahead_want(&batch->key, block);
			batch->blocks |= UINT64CONST(1) << (block - batch->first);
		}
	readahead_send();
	return true;
}

static void
store_batch(const Batch *batch, void *const *pages)
{
	XLogRecPtr	versions[BATCH_BLOCKS];
	uint64		answered = readahead_takev(&batch->key, batch->first, pages, batch->blocks, versions);

	for (int i = 0; i < BATCH_BLOCKS; i++)
		if ((answered >> i & 1) && PageIsNew((Page) pages[i]))
			answered &= ~(UINT64CONST(1) << i);
	file_cache_write_answers(&batch->key, batch->first, pages, answered, versions, ADMIT_UNREQUESTED);
}

static void
charge(const RelFork *key, uint64 spent_us)
{
	Candidate  *candidate;

	SpinLockAcquire(&state->mutex);
	if ((candidate = find_candidate(key)) != NULL)
		candidate->credit_us -= spent_us;
	SpinLockRelease(&state->mutex);
}

/* Streams until no relation has credit.  Returns whether any had. */
static bool
stream(void *const *pages)
{
	Batch		queue[IN_FLIGHT];
	uint64		sent = 0;

	for (uint64 stored = 0; page_connection_ready(); stored++)
	{
		instr_time	begin;

		CHECK_FOR_INTERRUPTS();
		INSTR_TIME_SET_CURRENT(begin);
		while (sent - stored < IN_FLIGHT && request_batch(&queue[sent % IN_FLIGHT]))
			sent++;
		if (stored == sent)
			break;
		store_batch(&queue[stored % IN_FLIGHT], pages);
		charge(&queue[stored % IN_FLIGHT].key, microseconds_since(begin));
	}
	return sent > 0;
}

static void
forget_worker(int code, Datum arg)
{
	SpinLockAcquire(&state->mutex);
	state->has_worker = false;
	if (code == 0)
		state->next_launch = 0;
	SpinLockRelease(&state->mutex);
}

void
relation_fill_main(Datum arg)
{
	uint32		wait_event = WaitEventExtensionNew("OgelRelationLoader");
	char	   *memory = palloc_aligned(BATCH_BLOCKS * BLCKSZ, PG_IO_ALIGN_SIZE, 0);
	void	   *pages[BATCH_BLOCKS];

	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	on_shmem_exit(forget_worker, (Datum) 0);
	state->has_worker = true;
	for (int i = 0; i < BATCH_BLOCKS; i++)
		pages[i] = memory + i * BLCKSZ;

	/* Statements report a pageserver that is unavailable. */
	(void) page_connection_open();
	for (int idle_ms = 0; idle_ms < IDLE_EXIT_MS; idle_ms += POLL_MS)
	{
		if (stream(pages))
			idle_ms = 0;
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, POLL_MS, wait_event);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
	proc_exit(0);
}
