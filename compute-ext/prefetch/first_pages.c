/*-------------------------------------------------------------------------
 *
 * first_pages.c
 *	  The catalog pages that connections read first.
 *
 * The first connection to a database of a server that has just started reads
 * some 80 pages of catalogs, each because of what the one before has told: as
 * many round trips.  They are nearly the same after each start.  So they are
 * noted as they are read, and go to the front of the list of pages that is left
 * for the next server (hot_pages.c); whoever has to read catalogs from the page
 * server there, before anything else, asks for them all.
 *
 * What is asked for is the readahead's from then on, which knows whether a page
 * is still good when somebody comes for it.  A list that is old, or another
 * branch's, costs requests in vain.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/transam.h"
#include "first_pages.h"
#include "guc.h"
#include "kept_cache.h"
#include "miscadmin.h"
#include "page_connection.h"
#include "port/atomics.h"
#include "readahead.h"
#include "storage/shmem.h"
#include "utils/relcache.h"

/* Pages asked for at most: what a connection and its first statement need */
#define LARGEST_QUESTION	160

/* With fewer runs, the list does not describe a connection to the database. */
#define MIN_OWN_RUNS		32

/* The supervisor checks the server, and reads the roles of a new branch. */
#define STARTUP_SESSIONS	2

/* Of a sequence of pages, the others are the readahead's affair */
#define SEQUENCE_BEGINNING	3

typedef struct FirstPagesState
{
	pg_atomic_uint32 npages;	/* may count more than there is room for */
	pg_atomic_uint32 session_asked;
	pg_atomic_uint32 supervisor_sessions;
	HotPage		pages[FIRST_PAGES];
} FirstPagesState;

static FirstPagesState *state = NULL;

Size
first_pages_shmem_size(void)
{
	return sizeof(FirstPagesState);
}

void
first_pages_shmem_init(void)
{
	bool		found;

	/* starts at zero: see file_cache_shmem_init */
	state = ShmemInitStruct("ogel first pages", sizeof(FirstPagesState), &found);
}

/*
 * Without a lock: a page that is noted twice, or not whole yet when it is
 * looked at, is one that is asked for in vain.
 */
static void
note(const RelFork *key, BlockNumber blocknum)
{
	uint32		npages = Min(pg_atomic_read_u32(&state->npages), FIRST_PAGES);

	for (uint32 i = 0; i < npages; i++)
		if (state->pages[i].blocknum == blocknum &&
			memcmp(&state->pages[i].key, key, sizeof(RelFork)) == 0)
			return;
	npages = pg_atomic_fetch_add_u32(&state->npages, 1);
	if (npages >= FIRST_PAGES)
		return;
	state->pages[npages].key = *key;
	state->pages[npages].blocknum = blocknum;
}

/* Requests a page of the shared catalogs, or the same page of this database's.  False if that is needless. */
static bool
request(RelFork key, BlockNumber block)
{
	if (OidIsValid(key.dbOid))
		key.dbOid = MyDatabaseId;
	if (readahead_is_wanted(&key, block) || !readahead_is_remote(&key, block))
		return false;
	readahead_want(&key, block);
	return true;
}

/*
 * Requests the listed pages of this database and of the shared catalogs.  The
 * list lacks a database that the previous server created, and a branch of a
 * running parent may have no list.  All databases descend from one template, so
 * the pages that were read in others are then the best guess.
 */
static void
ask(void)
{
	HotRun		runs[FIRST_PAGES];
	HotPage		noted[FIRST_PAGES];
	int			nruns = ogel_hot_pages == 0 ? 0 : hot_list_read_first(runs, FIRST_PAGES);
	int			nnoted = nruns == 0 && ogel_hot_pages > 0 ? first_pages_list(noted) : 0;
	int			nasked = 0;
	int			nown = 0;
	HotRun	   *end = runs;

	/*
	 * The readahead does not connect, and a session has no connection yet if
	 * others have cached the shared catalogs.  The caller's read needs one
	 * too.
	 */
	if (nruns + nnoted == 0 || !page_connection_open())
		return;

	/* behind them are the others, by relation */
	for (; end < runs + nruns && end->relNumber < FirstNormalObjectId && end->fork == MAIN_FORKNUM; end++)
		nown += end->dbOid == MyDatabaseId;
	for (HotRun *run = runs; run < end; run++)
	{
		RelFileLocator rlocator = {run->spcOid, run->dbOid, run->relNumber};

		if (nown >= MIN_OWN_RUNS && run->dbOid != MyDatabaseId && run->dbOid != InvalidOid)
			continue;
		for (uint32 block = 0; block < run->nblocks && nasked < LARGEST_QUESTION; block++)
			nasked += request(relfork_make(rlocator, MAIN_FORKNUM), run->first + block);
	}
	for (int i = 0; i < nnoted && nasked < LARGEST_QUESTION; i++)
		nasked += request(noted[i].key, noted[i].blocknum);
	readahead_send();
}

/*
 * The catalog loader runs no statement, so the first session still needs the
 * pages for that.  The supervisor's sessions precede it, in another database.
 */
static bool
take_first_sessions_turn(void)
{
	if (supervisor_session)
		return pg_atomic_fetch_add_u32(&state->supervisor_sessions, 1) < STARTUP_SESSIONS;
	return MyBackendType == B_BACKEND && pg_atomic_exchange_u32(&state->session_asked, 1) == 0;
}

void
first_pages_read(const RelFork *key, BlockNumber first, uint64 blocks)
{
	static bool asked = false;
	static RelFork run_key;
	static BlockNumber run_begin;
	static BlockNumber run_end;

	if (key->relNumber >= FirstNormalObjectId || key->fork != MAIN_FORKNUM)
		return;

	/* once they are built, a file spares the next connection most of this */
	if (!asked && OidIsValid(MyDatabaseId) && key->dbOid == MyDatabaseId && !kept_cache_is_adopted() &&
		(take_first_sessions_turn() || !criticalRelcachesBuilt))
	{
		asked = true;
		ask();
	}
	if (pg_atomic_read_u32(&state->npages) >= FIRST_PAGES)
		return;
	for (BlockNumber block = first; blocks != 0; block++, blocks >>= 1)
	{
		if ((blocks & 1) == 0)
			continue;
		if (block != run_end || memcmp(key, &run_key, sizeof(RelFork)) != 0)
			run_begin = block;
		run_key = *key;
		run_end = block + 1;
		if (block - run_begin < SEQUENCE_BEGINNING)
			note(key, block);
	}
}

int
first_pages_list(HotPage *pages)
{
	int			npages = Min(pg_atomic_read_u32(&state->npages), FIRST_PAGES);

	memcpy(pages, state->pages, npages * sizeof(HotPage));
	return npages;
}
