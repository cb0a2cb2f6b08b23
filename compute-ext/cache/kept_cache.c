/*-------------------------------------------------------------------------
 *
 * kept_cache.c
 *	  Saves the file cache's table at a suspension, and adopts it at a start.
 *
 * The supervisor requests a save by creating an empty table file.  It puts
 * that file and the cache file into a later data directory only if their pages
 * are still current (compute/src/life/kept_cache.rs).
 *
 * The table file has a header, a directory with one entry for each group of
 * sets, and the groups that have pages.  A start reads only the directory, and
 * each group is read at its first use, so a large cache does not delay a wake.
 *
 * Neither file is flushed.  Checksums lead from the header to every page, so
 * a lost write causes only cache misses (hazard F6).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/xlog.h"
#include "crc_lanes.h"
#include "file_cache.h"
#include "file_cache_io.h"
#include "file_cache_table.h"
#include "kept_cache.h"
#include "miscadmin.h"
#include "ogel_smgr.h"
#include "shutdown_checkpoint.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "utils/timestamp.h"

#define TABLE_FILE		"ogel_file_cache_table"

/* Raise this when CacheSet, position_of() or the cache file's layout changes. */
#define TABLE_VERSION	1

#define GROUP_BYTES		(SETS_PER_LOCK * sizeof(CacheSet))

/* A client that connects during the suspension waits for it. */
#define ADD_BUFFERS_MS	1000

typedef struct TableHeader
{
	pg_crc32c	checksum;		/* of the directory */
	uint32		version;
	uint32		group_bytes;
	uint32		base_sets;
	uint32		ngroups;
} TableHeader;

typedef struct SavedGroup
{
	uint32		npages;			/* 0 if the group is not in the file */
	uint32		index;			/* among the groups in the file */
	pg_crc32c	checksum;
} SavedGroup;

/* The adopted table.  All processes inherit this from the postmaster. */
static int	adopted_file = -1;
static TableHeader adopted_header;
static SavedGroup *adopted_groups = NULL;
static uint32 adopted_ways;

static pg_crc32c
checksum_of(const void *data, Size length)
{
	return crc_lanes(PG_UINT32_MAX, data, length);
}

static off_t
offset_of(const TableHeader *header, const SavedGroup *group)
{
	return sizeof(TableHeader) + header->ngroups * sizeof(SavedGroup) + (off_t) group->index * GROUP_BYTES;
}

static uint32
groups_reached(void)
{
	return (sets_reached() + SETS_PER_LOCK - 1) / SETS_PER_LOCK;
}

/*
 * Frees the entries of a group that a cache with nways must not inherit, and
 * returns the number of the others.  Free space maps change without WAL.
 */
static uint32
filter_group(CacheSet *sets, uint32 number, uint32 nways)
{
	uint32		npages = 0;

	for (uint32 i = 0; i < SETS_PER_LOCK; i++)
	{
		uint32		first_way = segment_of(number * SETS_PER_LOCK + i) * WAYS;

		for (uint32 way = 0; way < WAYS; way++)
		{
			CacheEntry *entry = &sets[i].entries[way];

			pg_atomic_init_u32(&entry->pins, 0);
			if (entry->state == ENTRY_VALID && entry->key.fork != FSM_FORKNUM && first_way + way < nways)
				npages++;
			else
				entry->state = ENTRY_FREE;
		}
	}
	return npages;
}

/* Returns NULL if the table is damaged, or has another format or layout. */
static SavedGroup *
read_directory(int file, TableHeader *header)
{
	SavedGroup *groups;
	ssize_t		length;

	if (pg_pread(file, header, sizeof(*header), 0) != sizeof(*header) ||
		header->version != TABLE_VERSION || header->group_bytes != GROUP_BYTES ||
		header->base_sets != cache_table->base_sets)
		return NULL;
	length = header->ngroups * sizeof(SavedGroup);
	if (length > lseek(file, 0, SEEK_END) || (groups = malloc(length)) == NULL)
		return NULL;
	if (pg_pread(file, groups, length, sizeof(*header)) == length && checksum_of(groups, length) == header->checksum)
		return groups;
	free(groups);
	return NULL;
}

bool
kept_cache_adopt(void)
{
	int			file = BasicOpenFile(TABLE_FILE, O_RDONLY | O_CLOEXEC | PG_BINARY);

	if (file < 0)
		return false;
	if (unlink(TABLE_FILE) != 0 || file_cache_capacity() == 0 ||
		(adopted_groups = read_directory(file, &adopted_header)) == NULL)
	{
		ereport(LOG, (errmsg("discarding the kept file cache: it is damaged, or does not match the current settings")));
		close(file);
		return false;
	}
	adopted_file = file;
	adopted_ways = pg_atomic_read_u32(&cache_table->nways);

	/* Writes do not invalidate pages in later segments (hazard F1). */
	for (uint32 number = 0; number < Min(adopted_header.ngroups, groups_reached()); number++)
		if (adopted_groups[number].npages > 0)
		{
			pg_atomic_write_u32(&cache_table->groups[number], GROUP_SAVED);
			pg_atomic_fetch_add_u64(&cache_table->used, adopted_groups[number].npages);
		}
	return true;
}

bool
kept_cache_is_adopted(void)
{
	return adopted_file >= 0;
}

/* The reader takes no lock, so a process may hold any while it waits here. */
void
kept_cache_load_group(uint32 number)
{
	const SavedGroup *saved = &adopted_groups[number];
	pg_atomic_uint32 *state = &cache_table->groups[number];
	CacheSet   *sets = &cache_table->sets[number * SETS_PER_LOCK];
	uint32		expected = GROUP_SAVED;

	if (!pg_atomic_compare_exchange_u32(state, &expected, GROUP_LOADING))
	{
		while (pg_atomic_read_u32(state) == GROUP_LOADING)
			pg_usleep(50);
		return;
	}
	if (pg_pread(adopted_file, sets, GROUP_BYTES, offset_of(&adopted_header, saved)) != GROUP_BYTES ||
		checksum_of(sets, GROUP_BYTES) != saved->checksum)
	{
		memset(sets, 0, GROUP_BYTES);
		pg_atomic_fetch_add_u64(&cache_table->bad_checksums, 1);
	}
	pg_atomic_fetch_sub_u64(&cache_table->used, saved->npages - filter_group(sets, number, adopted_ways));
	pg_write_barrier();
	pg_atomic_write_u32(state, GROUP_POPULATED);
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
			file_cache_contains(&key, buffer->tag.blockNum) || !ogel_smgr_matches_wal(&key, buffer->tag.blockNum, page))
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

static bool
write_table(int file)
{
	TableHeader header = {0, TABLE_VERSION, GROUP_BYTES, cache_table->base_sets, groups_reached()};
	ssize_t		length = header.ngroups * sizeof(SavedGroup);
	SavedGroup *groups = palloc_extended(length, MCXT_ALLOC_ZERO | MCXT_ALLOC_NO_OOM);
	uint32		nsaved = 0;

	if (groups == NULL)
		return false;
	for (uint32 number = 0; number < header.ngroups; number++)
	{
		SavedGroup *saved = &groups[number];
		CacheSet	sets[SETS_PER_LOCK];

		if (!group_populated(number * SETS_PER_LOCK))
			continue;
		memcpy(sets, &cache_table->sets[number * SETS_PER_LOCK], GROUP_BYTES);
		if ((saved->npages = filter_group(sets, number, PG_UINT32_MAX)) == 0)
			continue;
		saved->index = nsaved++;
		saved->checksum = checksum_of(sets, GROUP_BYTES);
		if (pg_pwrite(file, sets, GROUP_BYTES, offset_of(&header, saved)) != GROUP_BYTES)
			return false;
	}
	header.checksum = checksum_of(groups, length);
	return pg_pwrite(file, groups, length, sizeof(header)) == length &&
		pg_pwrite(file, &header, sizeof(header), 0) == sizeof(header);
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
	if (!erase_freed_pages() || !write_table(file))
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
