/*-------------------------------------------------------------------------
 *
 * kept_cache.c
 *	  Saves the file cache's table at a suspension, and adopts it at a start.
 *
 * The supervisor requests a save by creating an empty table file.  It puts
 * that file and the cache file into a later data directory only if their pages
 * are still current (compute/src/life/kept_cache.rs).  file_cache_table.c
 * reads and writes the table file.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/xlog.h"
#include "file_cache.h"
#include "file_cache_io.h"
#include "file_cache_table.h"
#include "kept_cache.h"
#include "local_pages.h"
#include "miscadmin.h"
#include "shutdown_checkpoint.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "utils/timestamp.h"

#define TABLE_FILE		"ogel_file_cache_table"

/* A client that connects during the suspension waits for it. */
#define ADD_BUFFERS_MS	1000

static bool is_adopted = false;

/* Consumes the table file, and returns whether its table is now in use. */
static bool
adopt_table(void)
{
	int			file = BasicOpenFile(TABLE_FILE, O_RDONLY | O_CLOEXEC | PG_BINARY);

	if (file < 0)
		return false;
	if (unlink(TABLE_FILE) == 0 && file_cache_capacity() > 0 && cache_table_adopt(file))
		return true;
	ereport(LOG, (errmsg("discarding the kept file cache: it is damaged, or does not match the current settings")));
	close(file);
	return false;
}

void
kept_cache_adopt(void)
{
	is_adopted = adopt_table();
	if (!is_adopted)
		file_cache_io_remove();
	else if (!file_cache_io_cut((off_t) file_cache_capacity() * BLCKSZ))
		pg_atomic_fetch_add_u64(&cache_table->io_errors, 1);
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

/* Is the entry free, but its last page still in the file?  Then forgets that page. */
static bool
take_freed(uint32 number, uint32 way)
{
	CacheEntry *entry = &cache_table->sets[number].entries[way % WAYS];

	if (!group_populated(number) || entry->state != ENTRY_FREE || entry->key.relNumber == InvalidRelFileNumber)
		return false;
	entry->key.relNumber = InvalidRelFileNumber;
	return true;
}

/* Otherwise the rows of a dropped table could stay on the disk indefinitely (hazard F7). */
static bool
erase_freed_pages(void)
{
	for (uint32 way = 0; way < pg_atomic_read_u32(&cache_table->nways); way++)
	{
		uint32		nsets = sets_in(way / WAYS);

		for (uint32 begin = 0, end = 0; begin < nsets; begin = ++end)
		{
			while (end < nsets && take_freed(sets_before(way / WAYS) + end, way))
				end++;
			if (end > begin && !file_cache_io_erase((blocks_before(way) + begin) * BLCKSZ, (off_t) (end - begin) * BLCKSZ))
				return false;
		}
	}
	return true;
}

static void
save(int code, Datum arg)
{
	int			file;

	if (code != 0 || !is_after_shutdown_checkpoint() || file_cache_capacity() == 0 ||
		(file = BasicOpenFile(TABLE_FILE, O_WRONLY | O_TRUNC | PG_BINARY)) < 0)
		return;
	file_cache_drop_relations_now();
	add_buffers();
	errno = ENOSPC;				/* for a partial write */
	if (!erase_freed_pages() || !cache_table_write(file))
	{
		ereport(LOG, (errcode_for_file_access(), errmsg("could not save the file cache: %m")));
		unlink(TABLE_FILE);
	}
	close(file);
}

void
kept_cache_process_init(void)
{
	if (AmCheckpointerProcess())
		before_shmem_exit(save, (Datum) 0);
}
