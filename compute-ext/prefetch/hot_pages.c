/*-------------------------------------------------------------------------
 *
 * hot_pages.c
 *	  The pages that a server works with, for the next one.
 *
 * A server that wakes has empty caches.  So the one that stops leaves a list of
 * the pages that it has used most, and the next one brings them into its file
 * cache, behind the first statement that needs a user's relation.  Whoever only
 * asks whether the server is there has nothing loaded, and changes no list.  The
 * list begins with what connections read first (first_pages.c).
 *
 * The pages are read like those of any statement, past the buffer pool: what
 * keeps stale pages out of the file cache (file_cache.c) covers that, and
 * relations may be dropped or truncated meanwhile.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/transam.h"
#include "access/xact.h"
#include "file_cache.h"
#include "first_pages.h"
#include "guc.h"
#include "hot_list.h"
#include "hot_pages.h"
#include "kept_cache.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "readahead.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/lwlock.h"
#include "storage/shmem.h"
#include "storage/smgr.h"
#include "tcop/tcopprot.h"
#include "utils/memutils.h"
#include "utils/resowner.h"

/* Blocks that are asked for at a time */
#define LOAD_BLOCKS		32

#define MISSED_RELATIONS	1024

/* Pauses before a batch of a relation that no statement reads at random */
#define PAUSE_AFTER_READ_MS		20
#define PAUSE_AFTER_SCAN_MS		200
#define PAUSE_STEP_MS			10

/* A statement that has scanned a table usually goes on to sort or join. */
#define PAUSES_PER_SCAN			4

/* Pages in the buffer pool are worth more than any in the file cache. */
#define BUFFER_WORTH	8
#define NWORTHS			(2 * BUFFER_WORTH)

StaticAssertDecl(BM_MAX_USAGE_COUNT < BUFFER_WORTH, "each use count has a worth of its own");

typedef struct HotPagesState
{
	bool		touched;		/* by a statement that reads or writes tables */
	bool		loading;
	Latch	   *keeper;			/* the state keeper's */

	/* While loading; without a lock, because they only order the work */
	bool		has_read;
	int			scan_pauses;	/* left since a scan missed pages */
	bool		has_new_relation;
	bool		is_missed[MISSED_RELATIONS];	/* by relation number */
} HotPagesState;

/* Pages by worth: first all are counted, then those are taken that fit. */
typedef struct Selection
{
	uint32		counts[NWORTHS];
	int			least;			/* worth of those that are taken: from this */
	int			most;			/* to this */
	HotPage    *pages;			/* NULL while they are counted */
	int			npages;
	int			limit;
} Selection;

static HotPagesState *state = NULL;

PGDLLEXPORT void hot_pages_main(Datum arg);

Size
hot_pages_shmem_size(void)
{
	return sizeof(HotPagesState);
}

void
hot_pages_shmem_init(void)
{
	bool		found;

	state = ShmemInitStruct("ogel hot pages", sizeof(HotPagesState), &found);
	if (!found)
		memset(state, 0, sizeof(HotPagesState));
}

void
hot_pages_touched(const RelFork *key)
{
	Latch	   *keeper;

	if (unlikely(state->loading) && !state->has_read && IsTransactionState())
		state->has_read = true;
	if (likely(state->touched) || key->relNumber < FirstNormalObjectId)
		return;
	state->touched = true;
	pg_memory_barrier();
	keeper = state->keeper;
	if (keeper != NULL)
		SetLatch(keeper);
}

void
hot_pages_missed(const RelFork *key, bool is_random, bool is_scan)
{
	if (!state->loading)
		return;
	if (is_scan)
		state->scan_pauses = PAUSES_PER_SCAN;
	if (is_random && !state->is_missed[key->relNumber % MISSED_RELATIONS])
		state->is_missed[key->relNumber % MISSED_RELATIONS] = state->has_new_relation = true;
}

/* Has the list of the server before loaded, once, when somebody works with tables. */
void
hot_pages_begin_if_due(void)
{
	static bool begun = false;
	BackgroundWorker worker = {0};

	state->keeper = MyLatch;
	pg_memory_barrier();
	if (begun || !state->touched)
		return;
	begun = true;
	if (ogel_hot_pages == 0 || file_cache_capacity() == 0 || kept_cache_is_adopted() || !hot_list_exists())
		return;
	worker.bgw_flags = BGWORKER_SHMEM_ACCESS;
	worker.bgw_start_time = BgWorkerStart_RecoveryFinished;
	worker.bgw_restart_time = BGW_NEVER_RESTART;
	strlcpy(worker.bgw_library_name, "ogel", sizeof(worker.bgw_library_name));
	strlcpy(worker.bgw_function_name, "hot_pages_main", sizeof(worker.bgw_function_name));
	strlcpy(worker.bgw_name, "ogel page loader", sizeof(worker.bgw_name));
	strlcpy(worker.bgw_type, "ogel page loader", sizeof(worker.bgw_type));
	state->loading = true;
	/* without a free place for it the pages come when they are needed */
	if (!RegisterDynamicBackgroundWorker(&worker, NULL))
		state->loading = false;
}

static void
consider(const RelFork *key, BlockNumber blocknum, int worth, void *context)
{
	Selection  *selection = context;
	HotPage    *page;

	if (selection->pages == NULL)
	{
		selection->counts[worth]++;
		return;
	}
	if (worth < selection->least || worth > selection->most ||
		selection->npages == selection->limit)
		return;
	page = &selection->pages[selection->npages++];
	page->key = *key;
	page->blocknum = blocknum;
	page->buffered = worth >= BUFFER_WORTH;
}

static void
visit_buffers(Selection *selection)
{
	for (int i = 0; i < NBuffers; i++)
	{
		BufferDesc *desc = GetBufferDescriptor(i);
		uint32		wanted = BM_VALID | BM_PERMANENT;
		uint32		flags = pg_atomic_read_u32(&desc->state);
		BufferTag	tag = desc->tag;
		RelFork		key;

		/* without a lock: a page that is wrong here is only loaded in vain */
		if ((flags & wanted) != wanted || BufTagGetForkNum(&tag) == INIT_FORKNUM)
			continue;
		key = relfork_make(BufTagGetRelFileLocator(&tag), BufTagGetForkNum(&tag));
		consider(&key, tag.blockNum, BUFFER_WORTH + BUF_STATE_GET_USAGECOUNT(flags), selection);
	}
}

static void
visit_all(Selection *selection)
{
	visit_buffers(selection);
	file_cache_visit(consider, selection);
}

static int
compare_pages(const void *a, const void *b)
{
	const HotPage *left = a;
	const HotPage *right = b;
	int			order;

	if (left->buffered != right->buffered)
		return left->buffered ? -1 : 1;
	order = memcmp(&left->key, &right->key, sizeof(RelFork));
	if (order != 0)
		return order;
	return left->blocknum < right->blocknum ? -1 : left->blocknum > right->blocknum;
}

/* Pages in order, as runs of blocks. */
static int
make_runs(const HotPage *pages, int npages, HotRun *runs)
{
	int			nruns = 0;

	for (int i = 0; i < npages; i++)
	{
		const HotPage *page = &pages[i];

		if (i > 0 && page->blocknum == page[-1].blocknum + 1 &&
			memcmp(&page->key, &page[-1].key, sizeof(RelFork)) == 0)
		{
			runs[nruns - 1].nblocks++;
			continue;
		}
		runs[nruns++] = (HotRun)
		{
			page->key.spcOid, page->key.dbOid, page->key.relNumber,
				page->key.fork, page->blocknum, 1
		};
	}
	return nruns;
}

/*
 * More than the cache has room for would push each other out, and some of its
 * sets are full long before others.  A server without a cache may be followed by
 * one that has it.
 */
static int
most_pages(void)
{
	uint64		capacity = file_cache_capacity();

	return capacity == 0 ? ogel_hot_pages : (int) Min(ogel_hot_pages, capacity - capacity / 4);
}

/* The pages of most worth, as many as are kept. */
static void
select_pages(Selection *selection)
{
	uint64		total = 0;
	int			least = NWORTHS;

	visit_all(selection);
	while (least > 0 && total < selection->limit)
		total += selection->counts[--least];
	selection->pages = palloc_array(HotPage, selection->limit);
	/* all above the least worth fit; of that one some may be left out */
	selection->least = least + 1;
	selection->most = NWORTHS;
	visit_all(selection);
	selection->least = selection->most = least;
	visit_all(selection);
}

/*
 * Leaves the list for the next server.  One that has not worked with tables, or
 * has not yet got its own list loaded, leaves that one as it is.
 */
void
hot_pages_log(void)
{
	Selection	selection = {0};
	HotPage		first[FIRST_PAGES];
	HotRun	   *runs;
	int			nruns;

	if (ogel_hot_pages == 0 || !state->touched || state->loading)
		return;
	selection.limit = most_pages();
	select_pages(&selection);
	if (selection.npages == 0)
		return;
	qsort(selection.pages, selection.npages, sizeof(HotPage), compare_pages);
	runs = palloc_array(HotRun, FIRST_PAGES + selection.npages);
	nruns = make_runs(first, first_pages_list(first), runs);
	nruns += make_runs(selection.pages, selection.npages, runs + nruns);
	hot_list_log(runs, nruns);
}

static bool
is_urgent(const HotRun *run)
{
	return run->relNumber < FirstNormalObjectId ? state->scan_pauses <= 0 : state->is_missed[run->relNumber % MISSED_RELATIONS];
}

/* Leaves the pageserver and the CPUs to statements that need other relations (hazard F3). */
static void
yield_to_statements(const HotRun *run)
{
	int			pause_ms = state->scan_pauses > 0 ? PAUSE_AFTER_SCAN_MS : state->has_read ? PAUSE_AFTER_READ_MS : 0;

	state->has_read = false;
	for (; pause_ms > 0 && !is_urgent(run) && !state->has_new_relation; pause_ms -= PAUSE_STEP_MS)
	{
		CHECK_FOR_INTERRUPTS();
		pg_usleep(PAUSE_STEP_MS * 1000L);
	}
	if (pause_ms <= 0 && state->scan_pauses > 0)
		state->scan_pauses--;
}

/*
 * Loads the first blocks of a run, and removes them from it.  Empties the run
 * if the relation is gone, or shorter than it was.
 */
static void
load_run(HotRun *run, void **buffers)
{
	RelFileLocator rlocator = {run->spcOid, run->dbOid, run->relNumber};
	BlockNumber nblocks = Min(run->nblocks, LOAD_BLOCKS);
	MemoryContext context = CurrentMemoryContext;

	PG_TRY();
	{
		CHECK_FOR_INTERRUPTS();
		smgrreadv(smgropen(rlocator, INVALID_PROC_NUMBER), run->fork, run->first, buffers, nblocks);
		run->first += nblocks;
		run->nblocks -= nblocks;
	}
	PG_CATCH();
	{
		LWLockReleaseAll();
		MemoryContextSwitchTo(context);
		FlushErrorState();
		run->nblocks = 0;
	}
	PG_END_TRY();
}

/* Loads up to LOAD_BLOCKS of one fork, from this run and the next ones, in one request. */
static void
load_batch(HotRun *run, HotRun *end, void **buffers)
{
	RelFork		key = relfork_make((RelFileLocator) {run->spcOid, run->dbOid, run->relNumber}, run->fork);
	HotRun	   *last = run;
	uint64		total = run->nblocks;

	while (last + 1 < end && memcmp(run, last + 1, offsetof(HotRun, first)) == 0 && total + last[1].nblocks <= LOAD_BLOCKS)
		total += (++last)->nblocks;
	for (HotRun *one = run; last > run && one <= last; one++)
		readahead_advise(&key, one->first, one->nblocks);
	for (; run <= last; run++)
		if (run->nblocks > 0)
			load_run(run, buffers);
}

static void
load_runs(HotRun *runs, int nruns, void **buffers)
{
	for (int i = 0; i < nruns;)
	{
		if (state->has_new_relation)
		{
			state->has_new_relation = false;
			for (HotRun *run = &runs[i]; run < runs + nruns; run++)
				while (run->nblocks > 0 && is_urgent(run))
					load_batch(run, runs + nruns, buffers);
		}
		else if (runs[i].nblocks == 0)
			i++;
		else
		{
			yield_to_statements(&runs[i]);
			load_batch(&runs[i], runs + nruns, buffers);
		}
	}
}

/*
 * The list is sorted twice, for the buffer pool and for the file cache: in each
 * part the pages of a database follow each other, and are counted by themselves.
 */
Oid
hot_pages_database(void)
{
	StringInfoData content;
	HotRun	   *runs = NULL;
	int			nruns = ogel_hot_pages == 0 ? 0 : hot_list_read(&content, &runs);
	Oid			counted = InvalidOid;
	Oid			best = InvalidOid;
	uint64		pages = 0;
	uint64		most = 0;

	for (int i = 0; i < nruns; i++)
	{
		if (runs[i].relNumber < FirstNormalObjectId)
			continue;
		if (runs[i].dbOid != counted)
			pages = 0;
		counted = runs[i].dbOid;
		pages += runs[i].nblocks;
		if (pages > most)
		{
			most = pages;
			best = counted;
		}
	}
	if (runs != NULL)
		pfree(content.data);
	return best;
}

static void
finish_loading(int code, Datum arg)
{
	state->loading = false;
}

void
hot_pages_main(Datum arg)
{
	StringInfoData content;
	HotRun	   *runs = NULL;
	int			nruns;
	BlockNumber room = most_pages();
	char	   *pages;
	void	   *buffers[LOAD_BLOCKS];

	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	CurrentResourceOwner = ResourceOwnerCreate(NULL, "ogel page loader");
	MemoryContextSwitchTo(AllocSetContextCreate(TopMemoryContext, "ogel page loader",
												ALLOCSET_DEFAULT_SIZES));
	pages = palloc_aligned(LOAD_BLOCKS * BLCKSZ, PG_IO_ALIGN_SIZE, 0);
	for (int i = 0; i < LOAD_BLOCKS; i++)
		buffers[i] = pages + i * BLCKSZ;

	nruns = hot_list_read(&content, &runs);
	for (int i = 0; i < nruns; i++)
	{
		/* the list is that of a server whose cache may have been larger */
		runs[i].nblocks = runs[i].fork < INIT_FORKNUM ? Min(runs[i].nblocks, room) : 0;
		room -= runs[i].nblocks;
	}
	load_runs(runs, nruns, buffers);
	/* one that is ended before leaves the list as it was */
	finish_loading(0, (Datum) 0);
	proc_exit(0);
}
