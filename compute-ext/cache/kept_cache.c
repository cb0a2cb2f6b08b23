/*-------------------------------------------------------------------------
 *
 * kept_cache.c
 *	  Saves the file cache's table at a clean stop, and adopts it at a start.
 *
 * The supervisor requests a save by creating an empty checksum file, in which
 * the checkpointer writes the table's checksum last.  It puts that file and the
 * cache's files into a later data directory only if their pages are still
 * current (compute/src/life/kept_cache.rs).  file_cache_table.c reads and
 * writes the table file.
 *
 * A replica that prepares a move saves its cache for the primary (hazard F9).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <limits.h>
#include <unistd.h>

#include "access/xlog.h"
#include "file_cache.h"
#include "file_cache_io.h"
#include "file_cache_table.h"
#include "guc.h"
#include "kept_cache.h"
#include "local_pages.h"
#include "miscadmin.h"
#include "shutdown_checkpoint.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "utils/timestamp.h"

#define CHECKSUM_FILE	"ogel_file_cache_checksum"

/* A client that connects during the stop waits for it. */
#define ADD_BUFFERS_MS	1000

/* The table of a smaller cache is saved quickly enough at the stop. */
#define SAVE_AHEAD_PAGES	((UINT64CONST(16) << 30) / BLCKSZ)

/* A cache is idle if it has at most this many writes between two checks. */
#define IDLE_WRITES		1000
#define IDLE_CHECK_S	10

#define SAVE_PAUSE_MS	10

static bool is_adopted = false;

/* Consumes the checksum file, and returns whether the saved table is now in use. */
static bool
adopt_table(void)
{
	int			file = BasicOpenFile(CHECKSUM_FILE, O_RDONLY | O_CLOEXEC | PG_BINARY);
	pg_crc32c	checksum;
	bool		is_complete;

	if (file < 0)
		return false;
	is_complete = read(file, &checksum, sizeof(checksum)) == sizeof(checksum);
	close(file);
	if (unlink(CHECKSUM_FILE) == 0 && is_complete && file_cache_capacity() > 0 && cache_table_adopt(checksum))
		return true;
	ereport(LOG, (errmsg("discarding the kept file cache: it is corrupt, or does not match the current settings")));
	return false;
}

void
kept_cache_adopt(void)
{
	is_adopted = adopt_table();
	if (!is_adopted)
	{
		file_cache_io_remove();
		(void) unlink(TABLE_FILE);
	}
	else if (!file_cache_io_cut((off_t) file_cache_capacity() * BLCKSZ))
		pg_atomic_fetch_add_u64(&own_counters()->io_errors, 1);
}

bool
kept_cache_is_adopted(void)
{
	return is_adopted;
}

/*
 * A full cache does not admit every page that is read, so the most used pages
 * may be only in shared buffers.  No process changes buffers any more.
 */
static void
add_buffers(void)
{
	TimestampTz deadline = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), ADD_BUFFERS_MS);

	for (int i = 0; i < NBuffers; i++)
	{
		BufferDesc *buffer = GetBufferDescriptor(i);
		uint32		flags = pg_atomic_read_u32(&buffer->state) & (BM_VALID | BM_PERMANENT | BM_DIRTY);
		RelFork		key = relfork_make(BufTagGetRelFileLocator(&buffer->tag), BufTagGetForkNum(&buffer->tag));
		const void *page = BufferGetBlock(i + 1);

		if (flags != (BM_VALID | BM_PERMANENT) || key.fork == FSM_FORKNUM || key.fork == INIT_FORKNUM ||
			file_cache_contains(&key, buffer->tag.blockNum) || !page_matches_wal(&key, buffer->tag.blockNum, page))
			continue;
		if (GetCurrentTimestamp() > deadline)
			return;
		file_cache_write(&key, buffer->tag.blockNum, page);
	}
}

/* A replica skips its last restartpoint unless it has replayed a new checkpoint. */
static void
drop_dirty_pages(void)
{
	for (int i = 0; i < NBuffers; i++)
	{
		BufferDesc *buffer = GetBufferDescriptor(i);
		RelFork		key = relfork_make(BufTagGetRelFileLocator(&buffer->tag), BufTagGetForkNum(&buffer->tag));

		if (pg_atomic_read_u32(&buffer->state) & BM_DIRTY)
			file_cache_drop(&key, buffer->tag.blockNum, buffer->tag.blockNum + 1);
	}
}

static void
save(int code, Datum arg)
{
	int			file;
	pg_crc32c	checksum;

	if (code != 0 || !(ogel_follows ? is_after_shutdown_restartpoint() : is_after_shutdown_checkpoint()) ||
		file_cache_capacity() == 0 ||
		(file = BasicOpenFile(CHECKSUM_FILE, O_WRONLY | O_TRUNC | PG_BINARY)) < 0)
		return;
	file_cache_drop_relations_now();
	if (ogel_follows)
		drop_dirty_pages();
	else
		add_buffers();
	if (!cache_table_save(&checksum) || write(file, &checksum, sizeof(checksum)) != sizeof(checksum))
		ereport(LOG, (errcode_for_file_access(), errmsg("could not save the file cache: %m")));
	close(file);
}

/*
 * Saves the table of a large cache while it is idle, so that a stop has little
 * left to write.  With a short ogel.state_save_interval, the size is ignored.
 */
long
kept_cache_save_ahead(void)
{
	static uint32 next = 0;
	static uint64 last_writes = 0;
	static TimestampTz due = 0;
	long		interval_ms = Min(ogel_state_save_interval, IDLE_CHECK_S) * 1000L;

	if (cache_table == NULL || (file_cache_used() < SAVE_AHEAD_PAGES && ogel_state_save_interval >= IDLE_CHECK_S))
		return LONG_MAX;
	if (next == 0)
	{
		TimestampTz now = GetCurrentTimestamp();
		uint64		writes_before = last_writes;

		if (now < due)
			return TimestampDifferenceMilliseconds(now, due);
		due = TimestampTzPlusMilliseconds(now, interval_ms);
		last_writes = file_cache_stats().writes;
		if (last_writes - writes_before > IDLE_WRITES)
			return interval_ms;
	}
	if (!cache_table_save_some(&next))
	{
		pg_atomic_fetch_add_u64(&own_counters()->io_errors, 1);
		next = 0;
	}
	return next == 0 ? interval_ms : SAVE_PAUSE_MS;
}

void
kept_cache_process_init(void)
{
	if (AmCheckpointerProcess())
		before_shmem_exit(save, (Datum) 0);
}
