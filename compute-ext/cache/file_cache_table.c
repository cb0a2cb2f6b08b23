/*-------------------------------------------------------------------------
 *
 * file_cache_table.c
 *	  The file cache's table, and the file in which a suspension saves it.
 *
 * The table file has a header, a directory with one entry for each group of
 * sets, and the groups that have pages.  A start reads only the directory, and
 * each group is read at its first use, so a large cache does not delay a wake.
 *
 * Neither this file nor the cache file is flushed.  Checksums lead from the
 * header to every page, so a lost write causes only cache misses (hazard F6).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <unistd.h>

#include "crc_lanes.h"
#include "file_cache_table.h"

/* Raise this when CacheSet, position_of() or the cache file's layout changes. */
#define TABLE_VERSION	1

#define GROUP_BYTES		(SETS_PER_LOCK * sizeof(CacheSet))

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

CacheTable *cache_table = NULL;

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
cache_table_adopt(int file)
{
	if ((adopted_groups = read_directory(file, &adopted_header)) == NULL)
		return false;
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

/* The reader takes no lock, so a process may hold any while it waits here. */
void
cache_table_load_group(uint32 number)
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

bool
cache_table_write(int file)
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
