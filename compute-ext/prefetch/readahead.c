/*-------------------------------------------------------------------------
 *
 * readahead.c
 *	  Pages asked for before they are needed.
 *
 * A round trip per page makes scans slow.  Two sources say what will be
 * needed: the core's prefetch calls (bitmap scans, ANALYZE), and this file's
 * own eye for sequences of reads, since sequential scans, VACUUM and index
 * builds do not call prefetch.  Requests go out without waiting; answers stay
 * in a ring of slots of this process until they are taken.  Nothing is guessed
 * while a scan names its blocks: the pages between them are not needed.
 *
 * Rule (hazard H11): an answer is used only if the page's last-written LSN at
 * the moment of use is not above the not_modified_since that was sent.
 * Between question and use, another process may have read the page, changed
 * it and written it out; its writing raised the last-written LSN.  The moment
 * of use is after the page has been copied to where its reader will look and
 * before that reader is told, so one look for all pages of a read will do, at
 * its end: a page that was written out before the look is seen by it.  From
 * the look until the reader has the pages they are locked for its read, and
 * nobody else can read, change and write them out.
 *
 * On a replica a record that is skipped raises the last-written LSN, too.
 *
 * A session that has been idle for a second or two gives back the memory of
 * answers: a pool of sessions would hold gigabytes.  It cannot run code of its
 * own then, so a signal handler does it, and the slots are cleared when they are
 * looked at next.
 *
 * An answer of an earlier connection never comes: a slot in flight counts
 * only as long as its connection exists.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>

#include "access/parallel.h"
#include "access/xact.h"
#include "counters.h"
#include "file_cache.h"
#include "guc.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "packed_page.h"
#include "page_client.h"
#include "page_connection.h"
#include "page_message.h"
#include "port/pg_bitutils.h"
#include "readahead.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "utils/memutils.h"
#include "utils/timeout.h"

#define NSLOTS			512
#define NBUCKETS		256
#define NSTREAMS		8
#define BATCH_SIZE		64
#define FIRST_WINDOW	16

/* After so many short sequences, such as small TOAST values, only a longer one starts readahead. */
#define SHORT_RUN		4
#define MAX_SHORT_RUNS	8

#define IDLE_MS			1000

/* Reads that skip up to so many blocks still count as sequential */
#define LARGEST_GAP		32

/* After scattered advice, so many consecutive or unadvised blocks resume guessing */
#define SUSPENDED_BLOCKS	8

/* After so many guessed pages that another process has read, a parallel query stops guessing */
#define MAX_OVERLAPS	3

typedef enum SlotState
{
	SLOT_FREE,
	SLOT_IN_FLIGHT,
	SLOT_READY,
} SlotState;

/* As it came; kept until all of its pages are taken or given up */
typedef struct Answer
{
	char	   *message;
	int			users;			/* slots that point here; 0 = not in use */
} Answer;

typedef struct Slot
{
	SlotState	state;
	RelFork		key;
	BlockNumber blocknum;
	XLogRecPtr	not_modified_since;
	uint64		connection;
	uint64		request_id;
	int			position;		/* among the pages of the answer */
	Answer	   *answer;			/* once it has come */
	const char *page;			/* in the answer */
	struct Slot *next;			/* of the same bucket */
} Slot;

/* A sequence of reads.  run <= next <= ahead */
typedef struct Stream
{
	RelFork		key;
	BlockNumber run;			/* where reads without a gap began */
	BlockNumber chunk;			/* length of such runs in a parallel scan, 0 =
								 * not known */
	BlockNumber next;			/* where the next read is expected */
	BlockNumber ahead;			/* asked for up to here */
	int			window;			/* blocks, 0 = not a sequence yet */
	BlockNumber advised;		/* end of the latest advice */
	int			suspended;		/* blocks until guessing resumes */
	BlockNumber length;			/* of the reads without a gap up to next */
	int			short_runs;		/* in a row: sequences below SHORT_RUN blocks */
	int			overlaps;		/* see is_shared() */

	/* A sequence that other reads of the same fork have interrupted */
	BlockNumber paused_next;	/* 0 = none */
	BlockNumber paused_ahead;
	int			paused_window;
} Stream;

BlockSource *readahead_source = NULL;
uint64		readahead_misses = 0;

static Slot slots[NSLOTS];
static Slot *buckets[NBUCKETS]; /* slots not free, by block number */
static Answer answers[NSLOTS];
static int	next_slot = 0;
static int	nused = 0;			/* slots not free */
static volatile sig_atomic_t discarded = false; /* the contents of all answers
												 * are lost */
static TimeoutId idle_timeout;
static volatile sig_atomic_t has_worked = false;	/* since the timer was set */

static Stream streams[NSTREAMS];
static int	next_stream = 0;

/* A table whose pages an index scan asks for by itself, and the transaction in which it does */
static RelFileLocator scanned_by_index;
static LocalTransactionId scanned_in = InvalidLocalTransactionId;

/* Blocks wanted but not asked for yet */
static RelFork batch_key;
static BlockNumber batch[BATCH_SIZE];
static int	nbatch = 0;

/* Blocks of a sequence go to one bucket each. */
static Slot **
bucket_of(BlockNumber blocknum)
{
	return &buckets[blocknum % NBUCKETS];
}

static void
release(Slot *slot)
{
	Slot	  **link = bucket_of(slot->blocknum);

	if (slot->state == SLOT_FREE)
		return;
	while (*link != slot)
		link = &(*link)->next;
	*link = slot->next;
	nused--;
	if (slot->state == SLOT_READY && --slot->answer->users == 0)
		page_message_free(slot->answer->message);
	slot->state = SLOT_FREE;
}

/* The slot goes without having been of use. */
static void
waste(Slot *slot)
{
	if (slot->state == SLOT_IN_FLIGHT)
		counters_prefetch()->failed++;
	else if (slot->state == SLOT_READY)
		counters_prefetch()->unused++;
	release(slot);
}

static void
waste_all(int code, Datum arg)
{
	for (int i = 0; i < NSLOTS; i++)
		waste(&slots[i]);
}

/* What is on its way has no contents yet.  Its answer will come, and must find its slot. */
static void
waste_discarded(void)
{
	discarded = false;
	for (int i = 0; i < NSLOTS; i++)
	{
		if (slots[i].state == SLOT_READY)
			waste(&slots[i]);
	}
	page_message_free_kept();
}

/*
 * In a signal handler.  Outside of transactions nobody is at work here.  One
 * that is under way sets the timer at its end.
 */
static void
discard_when_idle(void)
{
	if (IsTransactionState() || proc_exit_inprogress)
		return;
	if (has_worked)
	{
		has_worked = false;
		enable_timeout_after(idle_timeout, IDLE_MS);
		return;
	}
	page_message_discard_kept();
	for (int i = 0; i < NSLOTS; i++)
		if (answers[i].users > 0)
			page_message_discard(answers[i].message);
	discarded = true;
}

/* Short transactions do not set the timer each time: it asks whether there were any. */
static void
at_xact_event(XactEvent event, void *arg)
{
	if ((event != XACT_EVENT_COMMIT && event != XACT_EVENT_ABORT) ||
		(nused == 0 && !page_message_keeps_memory()))
		return;
	has_worked = get_timeout_active(idle_timeout);
	if (!has_worked)
		enable_timeout_after(idle_timeout, IDLE_MS);
}

/* There will be answers.  Sessions that read from memory only do not get here. */
static void
expect_answers(void)
{
	static bool expected = false;

	if (likely(expected))
		return;
	expected = true;
	on_shmem_exit(waste_all, (Datum) 0);
	if (MyBackendType != B_BACKEND)
		return;
	idle_timeout = RegisterTimeout(USER_TIMEOUT, discard_when_idle);
	RegisterXactCallback(at_xact_event, NULL);
}

static Slot *
find_slot(const RelFork *key, BlockNumber blocknum)
{
	if (discarded)
		waste_discarded();
	for (Slot *slot = *bucket_of(blocknum), *next; slot != NULL; slot = next)
	{
		next = slot->next;
		if (slot->blocknum != blocknum || memcmp(&slot->key, key, sizeof(RelFork)) != 0)
			continue;
		if (slot->state == SLOT_IN_FLIGHT && slot->connection != page_connection_number())
			waste(slot);
		else
			return slot;
	}
	return NULL;
}

/* The oldest slot that no answer is awaited for, or NULL. */
static Slot *
recycle_slot(void)
{
	Slot	   *slot = &slots[next_slot];

	if (slot->state == SLOT_IN_FLIGHT && slot->connection == page_connection_number())
		return NULL;
	next_slot = (next_slot + 1) % NSLOTS;
	waste(slot);
	return slot;
}

/* Asks for the blocks of the batch. */
static void
send_batch(void)
{
	Slot	   *taken[BATCH_SIZE];
	int			count = 0;
	uint64		request_id;
	XLogRecPtr	not_modified_since;

	if (nbatch == 0 || !page_connection_ready())
	{
		nbatch = 0;
		return;
	}
	expect_answers();
	while (count < nbatch && (taken[count] = recycle_slot()) != NULL)
		count++;
	nbatch = 0;
	if (count == 0)
		return;

	not_modified_since = lwlsn_for_pages(&batch_key, batch, count);
	if (!page_client_prefetch(&batch_key, batch, count, not_modified_since, &request_id))
		return;
	for (int i = 0; i < count; i++)
	{
		Slot	  **bucket = bucket_of(batch[i]);

		taken[i]->state = SLOT_IN_FLIGHT;
		taken[i]->key = batch_key;
		taken[i]->blocknum = batch[i];
		taken[i]->next = *bucket;
		*bucket = taken[i];
		taken[i]->not_modified_since = not_modified_since;
		taken[i]->connection = page_connection_number();
		taken[i]->request_id = request_id;
		taken[i]->position = i;
	}
	nused += count;
	counters_prefetch()->issued += count;
}

void
readahead_send(void)
{
	send_batch();
}

static bool
is_in_batch(const RelFork *key, BlockNumber blocknum)
{
	for (int i = 0; i < nbatch; i++)
		if (batch[i] == blocknum)
			return memcmp(&batch_key, key, sizeof(RelFork)) == 0;
	return false;
}

/* Is this process already prefetching the block? */
bool
readahead_is_wanted(const RelFork *key, BlockNumber blocknum)
{
	return find_slot(key, blocknum) != NULL || is_in_batch(key, blocknum);
}

/* The block will be needed soon. */
void
readahead_want(const RelFork *key, BlockNumber blocknum)
{
	if (ogel_readahead == 0 || readahead_is_wanted(key, blocknum) || file_cache_contains(key, blocknum))
		return;
	if (nbatch > 0 && memcmp(&batch_key, key, sizeof(RelFork)) != 0)
		send_batch();
	batch_key = *key;
	batch[nbatch++] = blocknum;
	if (nbatch == BATCH_SIZE)
		send_batch();
}

/* There is one: each in use has a slot, and the caller one that has none yet. */
static Answer *
unused_answer(void)
{
	Answer	   *answer = answers;

	while (answer->users > 0)
		answer++;
	Assert(answer < answers + NSLOTS);
	return answer;
}

/*
 * Called for every answer that nobody waits for; takes over the message that
 * it points into.  False when it was not asked for on this connection.
 */
static bool
readahead_answer(const PageAnswer *answer, char *message)
{
	bool		asked = false;
	Answer	   *kept = NULL;

	for (int i = 0; i < NSLOTS; i++)
	{
		Slot	   *slot = &slots[i];

		if (slot->state != SLOT_IN_FLIGHT || slot->request_id != answer->id)
			continue;
		asked = true;
		if (answer->tag != PAGE_ANSWER_TAG(PAGE_TAG_GET_PAGES) ||
			slot->position >= answer->nblocks)
		{
			waste(slot);		/* the read itself will meet the error */
			continue;
		}
		if (kept == NULL)
		{
			kept = unused_answer();
			kept->message = message;
		}
		kept->users++;
		slot->answer = kept;
		slot->page = answer->pages[slot->position];
		slot->state = SLOT_READY;
	}
	if (kept == NULL)
		page_message_free(message);
	return asked;
}

/*
 * Takes a page that was asked for, waiting for it if it is on its way, however
 * old it is.  False when it was not asked for.
 */
static bool
take(const RelFork *key, BlockNumber blocknum, void *page, XLogRecPtr *not_modified_since)
{
	Slot	   *slot = find_slot(key, blocknum);

	/*
	 * While pages are at hand, what is wanted may wait for company, up to as
	 * much as is held: then one half is used while the other is on its way.
	 */
	if (slot == NULL || nbatch >= Min(nused, BATCH_SIZE / 2))
	{
		send_batch();
		slot = find_slot(key, blocknum);
	}
	while (slot != NULL && slot->state == SLOT_IN_FLIGHT)
	{
		if (!page_client_receive_prefetched())
			return false;
		slot = find_slot(key, blocknum);
	}
	if (slot == NULL)
		return false;
	if (!packed_page_read(slot->page, page))
	{
		waste(slot);			/* the read itself will meet the error */
		return false;
	}
	*not_modified_since = slot->not_modified_since;
	release(slot);
	counters_prefetch_used();
	return true;
}

/*
 * Takes pages that were asked for of the blocks from the first on whose bits
 * are set in wanted.  Says which could be had, and of each what it was asked
 * for; the others were not asked for, or were changed since.
 */
uint64
readahead_takev(const RelFork *key, BlockNumber first, void *const *buffers,
				uint64 wanted, XLogRecPtr *not_modified_since)
{
	uint64		taken = 0;
	XLogRecPtr	last_written;

	expect_answers();
	readahead_misses++;
	for (int i = 0; i < 64 && wanted >> i != 0; i++)
		if ((wanted >> i & 1) && take(key, first + i, buffers[i], &not_modified_since[i]))
			taken |= UINT64CONST(1) << i;
	if (taken == 0)
		return 0;

	/*
	 * not above that of any of them: then no page was written after its
	 * question
	 */
	last_written = lwlsn_of_pages(key, first, first + pg_leftmost_one_pos64(taken));
	for (int i = 0; i < 64 && taken >> i != 0; i++)
		if ((taken >> i & 1) && last_written > not_modified_since[i] &&
			lwlsn_of_page(key, first + i) > not_modified_since[i])
		{
			taken &= ~(UINT64CONST(1) << i);
			counters_prefetch_stale();
		}
	return taken;
}

/*
 * In this transaction, an index scan says which pages of the table come next.
 * Reads that skip some are its choice then, and no sequence: what lies between
 * them is not wanted.
 */
void
readahead_by_index(const RelFileLocator *table)
{
	scanned_by_index = *table;
	scanned_in = MyProc->vxid.lxid;
}

static BlockNumber
largest_gap(const RelFork *key)
{
	RelFork		scanned = relfork_make(scanned_by_index, MAIN_FORKNUM);

	if (scanned_in == MyProc->vxid.lxid && memcmp(key, &scanned, sizeof(RelFork)) == 0)
		return 0;
	return LARGEST_GAP;
}

static Stream *
find_stream(const RelFork *key)
{
	Stream	   *stream;

	for (int i = 0; i < NSTREAMS; i++)
		if (memcmp(&streams[i].key, key, sizeof(RelFork)) == 0)
			return &streams[i];

	stream = &streams[next_stream];
	next_stream = (next_stream + 1) % NSTREAMS;
	memset(stream, 0, sizeof(*stream));
	stream->key = *key;
	stream->next = InvalidBlockNumber;
	return stream;
}

/*
 * For scans that parallel_scan.c does not know, such as those of index builds.
 *
 * The processes of a parallel scan take chunks of the table in turn.  What
 * lies behind the end of a chunk is another's, and asking for it would be in
 * vain, so the length of the chunks is learned: the shortest run seen since
 * the scan began.  Two chunks in a row look like a longer one.  Runs shorter
 * than the first window teach nothing: small tables go in chunks of a few
 * blocks, and there pages asked for twice are better than round trips.
 *
 * Is the length known?  Then all of the chunk may be asked for.
 */
static bool
enter_chunk(Stream *stream, BlockNumber begin)
{
	BlockNumber length;

	if (stream->next == begin && begin != stream->run)
	{
		if (stream->chunk == 0)
			return false;
		if (begin >= stream->run + stream->chunk)
			stream->run = begin;	/* the next chunk came to this process too */
		return true;
	}
	length = stream->next - stream->run;
	if (stream->next == InvalidBlockNumber || begin < stream->run)
		stream->chunk = 0;		/* another scan */
	else if (length >= FIRST_WINDOW)
		stream->chunk = stream->chunk == 0 ? length : Min(stream->chunk, length);
	stream->run = begin;
	if (stream->chunk > 0)
		stream->ahead = begin;
	return stream->chunk > 0;
}

/*
 * Is the page in shared buffers?  A read stream reserves buffers before it
 * reads into them, and those do not count.
 */
static bool
is_buffered(const RelFork *key, BlockNumber blocknum)
{
	RelFileLocator rlocator = {key->spcOid, key->dbOid, key->relNumber};
	BufferTag	tag;
	uint32		hash;
	int			id;

	InitBufferTag(&tag, &rlocator, key->fork, blocknum);
	hash = BufTableHashCode(&tag);
	LWLockAcquire(BufMappingPartitionLock(hash), LW_SHARED);
	id = BufTableLookup(&tag, hash);
	LWLockRelease(BufMappingPartitionLock(hash));
	return id >= 0 && (pg_atomic_read_u32(&GetBufferDescriptor(id)->state) & BM_VALID);
}

/* Would a read of the block need the page server now? */
bool
readahead_is_remote(const RelFork *key, BlockNumber blocknum)
{
	return !file_cache_contains(key, blocknum) && !is_buffered(key, blocknum);
}

static bool
has_source(const RelFork *key)
{
	return readahead_source != NULL && memcmp(&readahead_source->key, key, sizeof(RelFork)) == 0;
}

/* Does the block follow position next, apart from pages in shared buffers? */
static bool
continues(const RelFork *key, BlockNumber next, BlockNumber block)
{
	return block == next ||
		(block > next && block - next <= LARGEST_GAP && is_buffered(key, block - 1));
}

/*
 * The caller will read these blocks.  Scattered advice suspends guessing for
 * the fork.  Consecutive advice does not: a read stream stops advising in a
 * sequential run, and an index scan of a clustered table sees few pages ahead.
 */
void
readahead_advise(const RelFork *key, BlockNumber first, int nblocks)
{
	Stream	   *stream;

	if (ogel_readahead > 0)
		file_cache_prefetch(key, first, nblocks);
	if (ogel_readahead == 0 || has_source(key))
		return;
	stream = find_stream(key);

	/*
	 * The pages beyond the advice of a parallel index scan belong to other
	 * processes.
	 */
	if (IsInParallelMode() && largest_gap(key) == 0)
		stream->suspended = SUSPENDED_BLOCKS;
	else if (continues(key, stream->advised, first) || continues(key, stream->next, first))
		stream->suspended = Max(stream->suspended - nblocks, 0);
	else if (first + nblocks != stream->advised)
		stream->suspended = SUSPENDED_BLOCKS;
	stream->advised = first + nblocks;
	for (int i = 0; i < nblocks; i++)
		readahead_want(key, first + i);
}

/*
 * Tells the source or the advice of a read of blocks [begin, end).  Returns
 * whether one of them provides the prefetching, so that no guess is needed.
 */
static bool
follow_advice(Stream *stream, BlockNumber begin, BlockNumber end)
{
	const RelFork *key = &stream->key;

	if (has_source(key))
	{
		while (begin < end && file_cache_contains(key, begin))
			begin++;
		return begin == end || readahead_source->missed(readahead_source->arg, begin);
	}
	if (stream->suspended > 0 && !readahead_is_wanted(key, begin) && !file_cache_contains(key, begin))
		stream->suspended = Max(stream->suspended - (int) (end - begin), 0);
	return stream->suspended > 0;
}

/*
 * A subquery or a self-join looks up rows in the table that is being scanned.
 * Sets the scan's sequence aside meanwhile, and resumes it afterwards.
 */
static void
switch_sequence(Stream *stream, BlockNumber begin, BlockNumber end)
{
	if (stream->paused_next != 0 && continues(&stream->key, stream->paused_next, begin))
	{
		stream->next = begin;
		stream->ahead = stream->paused_ahead;
		stream->window = stream->paused_window;
		stream->length = FIRST_WINDOW;
		stream->paused_next = stream->suspended = 0;
	}
	else if (!continues(&stream->key, stream->next, begin))
	{
		if (stream->length >= FIRST_WINDOW)
		{
			stream->paused_next = stream->next;
			stream->paused_ahead = stream->ahead;
			stream->paused_window = stream->window;
		}
		stream->short_runs = stream->length < SHORT_RUN ? Min(stream->short_runs + 1, MAX_SHORT_RUNS) : 0;
		stream->length = 0;
	}
	stream->length += end - begin;
}

/*
 * Do the processes of a parallel query take turns within one sequence, such as
 * the leaves of an index?  Each would prefetch all of it.  Extent fills serve
 * them better, because those go to the file cache.
 */
static bool
is_shared(Stream *stream, BlockNumber begin, BlockNumber end)
{
	const RelFork *key = &stream->key;

	if (!IsInParallelMode() || end - begin > 1 || stream->chunk > 0)
		stream->overlaps = 0;
	else if (stream->overlaps < MAX_OVERLAPS && begin > stream->next &&
			 find_slot(key, stream->next) != NULL && !readahead_is_remote(key, stream->next))
		stream->overlaps++;
	return stream->overlaps == MAX_OVERLAPS && file_cache_has_room(key, begin);
}

/* A long scan keeps several batches in flight, so that the pageserver never waits for it. */
int
readahead_widest_window(void)
{
	return Min(ogel_readahead * 3, NSLOTS / 2);
}

/* Beyond ogel.readahead, the window grows only by the blocks that were read. */
static int
next_window(int window, int nread)
{
	if (window < ogel_readahead || IsInParallelMode())
		return Min(Max(window * 2, FIRST_WINDOW), ogel_readahead);
	return Min(window + (nread + 3) / 4, readahead_widest_window());
}

/*
 * Blocks [begin, end) are about to be read.  If they continue a sequence,
 * asks for what follows, up to block limit (not included).  Blocks in the
 * buffer pool are left out.  Do they?
 */
bool
readahead_advance(const RelFork *key, BlockNumber begin, BlockNumber end, BlockNumber limit)
{
	Stream	   *stream;
	BlockNumber target;
	bool		advised;
	bool		chunked = false;

	if (ogel_readahead == 0 || key->fork != MAIN_FORKNUM)
		return false;

	stream = find_stream(key);
	if (!IsInParallelMode())
		switch_sequence(stream, begin, end);
	advised = follow_advice(stream, begin, end) || is_shared(stream, begin, end);
	if (!advised && (IsParallelWorker() || IsInParallelMode()))
		chunked = enter_chunk(stream, begin);
	else
		stream->run = end;
	if (chunked)
		limit = Min(limit, stream->run + stream->chunk);
	if (!chunked &&
		(advised || stream->next == InvalidBlockNumber || begin < stream->next ||
		 begin - stream->next > largest_gap(key)))
	{
		stream->next = stream->ahead = end;
		stream->window = 0;
		return false;
	}
	if (!chunked && stream->window == 0 && begin == stream->next && !IsInParallelMode() &&
		stream->short_runs == MAX_SHORT_RUNS && stream->length < SHORT_RUN)
	{
		stream->next = stream->ahead = end;
		return false;
	}
	if (!chunked && stream->window == 0 && begin != stream->next)
	{
		/* random reads are often close by chance, so wait for a third */
		stream->next = stream->ahead = end;
		stream->window = 1;
		return false;
	}
	if (chunked && stream->run == begin)
	{
		/*
		 * of the first pages of a chunk and its others, those that are waited
		 * for come first
		 */
		for (BlockNumber block = begin; block < end; block++)
			readahead_want(key, block);
		send_batch();
	}
	stream->next = end;
	stream->window = chunked ? readahead_widest_window() : next_window(stream->window, end - begin);
	stream->ahead = Max(stream->ahead, end);

	target = limit > end ? Min(limit - end, stream->window) + end : end;
	if (target <= stream->ahead ||
		(target < limit && target - stream->ahead < Min(stream->window / 2, BATCH_SIZE)))
		return true;
	for (BlockNumber block = stream->ahead; block < target; block++)
		if (readahead_is_remote(key, block))
			readahead_want(key, block);
	stream->ahead = target;
	send_batch();
	return true;
}

void
readahead_process_init(void)
{
	page_client_init(readahead_answer);
}
