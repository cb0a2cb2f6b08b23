/*-------------------------------------------------------------------------
 *
 * file_cache_table.c
 *	  The file cache's table, and the file in which a clean stop saves it.
 *
 * The table file has a header, a fixed place for the entries of each group of
 * sets, and then a directory of the groups.  A start reads only the header and
 * the directory, and each group is read at its first use.  A save writes only
 * the groups that have changed.  So a large cache delays neither.
 *
 * Neither this file nor the cache's pages are flushed.  Checksums lead from the
 * supervisor's marker to every page, so a lost write causes only cache misses
 * (hazard F6).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <unistd.h>

#include "crc_lanes.h"
#include "file_cache_io.h"
#include "file_cache_table.h"
#include "guc.h"
#include "storage/fd.h"

/* Raise this when CacheEntry, position_of() or the layout of a file changes. */
#define TABLE_VERSION	2

#define GROUP_ENTRIES	(SETS_PER_LOCK * WAYS)
#define GROUP_BYTES		(GROUP_ENTRIES * sizeof(CacheEntry))

/* Groups that cache_table_save_some() writes in one call */
#define GROUPS_PER_STEP	1024

/* Blocks that are erased in one call; a divisor of a file's size */
#define LONGEST_HOLE	8192

typedef struct TableHeader
{
	uint32		version;
	uint32		group_bytes;
	uint32		base_sets;
	uint32		ngroups;
	uint32		fork_ends[FORK_BUCKETS];
} TableHeader;

/* Blocks of the cache that are about to be erased */
typedef struct Hole
{
	uint64		begin;
	uint64		end;
} Hole;

CacheTable *cache_table = NULL;

/* All processes inherit this from the postmaster. */
static int	adopted_file = -1;

static pg_crc32c
checksum_of(const void *data, Size length)
{
	return crc_lanes(PG_UINT32_MAX, data, length);
}

static pg_crc32c
table_checksum(const TableHeader *header, const SavedGroup *directory)
{
	return crc_lanes(checksum_of(header, sizeof(*header)), directory, header->ngroups * sizeof(SavedGroup));
}

/* Aligned, so that the kernel need not read a group in order to replace it */
static off_t
offset_of(uint32 number)
{
	return TYPEALIGN(GROUP_BYTES, sizeof(TableHeader)) + (off_t) number * GROUP_BYTES;
}

static CacheEntry *
entry_of(uint32 group, int index)
{
	return &cache_table->sets[group * SETS_PER_LOCK + index / WAYS].entries[index % WAYS];
}

/* Is the entry free, but its last page still on the disk? */
static bool
is_freed(const CacheEntry *entry)
{
	return entry->state == ENTRY_FREE && entry->key.relNumber != InvalidRelFileNumber;
}

/* Opens the table file; returns -1 if it is missing or has another format. */
static int
open_saved(TableHeader *header)
{
	int			file = BasicOpenFile(TABLE_FILE, O_RDONLY | O_CLOEXEC | PG_BINARY);

	if (file < 0 || (pg_pread(file, header, sizeof(*header), 0) == sizeof(*header) &&
					 header->version == TABLE_VERSION && header->group_bytes == GROUP_BYTES))
		return file;
	close(file);
	return -1;
}

uint32
cache_table_saved_base_sets(void)
{
	TableHeader header;
	int			file = open_saved(&header);

	if (file < 0)
		return 0;
	close(file);
	return header.base_sets;
}

/* Returns NULL if the table is corrupt, outdated, or has another layout. */
static SavedGroup *
read_directory(int file, const TableHeader *header, pg_crc32c checksum)
{
	ssize_t		length = header->ngroups * sizeof(SavedGroup);
	SavedGroup *directory;

	if (header->base_sets != cache_table->base_sets ||
		offset_of(header->ngroups) + length != lseek(file, 0, SEEK_END) || (directory = malloc(length)) == NULL)
		return NULL;
	if (pg_pread(file, directory, length, offset_of(header->ngroups)) == length &&
		table_checksum(header, directory) == checksum)
		return directory;
	free(directory);
	return NULL;
}

bool
cache_table_adopt(pg_crc32c checksum)
{
	TableHeader header;
	int			file = open_saved(&header);
	SavedGroup *directory = file < 0 ? NULL : read_directory(file, &header, checksum);
	uint32		nways = pg_atomic_read_u32(&cache_table->nways);
	uint32		ngroups;
	uint64		used = 0;

	if (directory == NULL)
	{
		if (file >= 0)
			close(file);
		return false;
	}
	adopted_file = file;
	for (int i = 0; i < FORK_BUCKETS; i++)
		pg_atomic_write_u32(&cache_table->fork_ends[i], header.fork_ends[i]);

	/* Writes do not invalidate pages in later segments (hazard F1). */
	ngroups = Min(header.ngroups, groups_reached());
	for (uint32 number = 0; number < ngroups; number++)
		if (directory[number].npages > 0)
		{
			directory[number].nways = Min(directory[number].nways, nways);
			cache_table->saved_groups[number] = directory[number];
			pg_atomic_write_u32(&cache_table->groups[number], GROUP_SAVED);
			used += directory[number].npages;
		}
	pg_atomic_write_u64(&cache_table->used, used);
	free(directory);
	return true;
}

/* The reader takes no lock, so a process may hold any while it waits here. */
void
cache_table_load_group(uint32 number)
{
	const SavedGroup *saved = &cache_table->saved_groups[number];
	pg_atomic_uint32 *state = &cache_table->groups[number];
	CacheEntry	entries[GROUP_ENTRIES];
	uint32		expected = GROUP_SAVED;
	uint32		npages = 0;

	if (!pg_atomic_compare_exchange_u32(state, &expected, GROUP_LOADING))
	{
		while (pg_atomic_read_u32(state) == GROUP_LOADING)
			pg_usleep(50);
		return;
	}
	if (pg_pread(adopted_file, entries, GROUP_BYTES, offset_of(number)) != GROUP_BYTES ||
		checksum_of(entries, GROUP_BYTES) != saved->checksum)
	{
		memset(entries, 0, GROUP_BYTES);
		pg_atomic_fetch_add_u64(&own_counters()->bad_checksums, 1);
	}
	for (int i = 0; i < GROUP_ENTRIES; i++)
	{
		uint32		set = number * SETS_PER_LOCK + i / WAYS;

		if (entries[i].state != ENTRY_VALID || segment_of(set) * WAYS + i % WAYS >= saved->nways)
			continue;
		*entry_of(number, i) = entries[i];
		cache_table->sets[set].tags[i % WAYS] = tag_of(position_of(&entries[i].key, entries[i].blocknum));
		npages++;
	}

	/*
	 * A write would not invalidate an entry that was left out, so the file's
	 * copy must be replaced (hazard F8).
	 */
	if (npages < saved->npages)
		pg_atomic_fetch_sub_u64(&cache_table->used, saved->npages - npages);
	pg_write_barrier();
	pg_atomic_write_u32(state, npages == saved->npages ? GROUP_UNCHANGED : GROUP_CHANGED);
}

/*
 * Free space maps change without WAL.  A replica's replay also changes pages of
 * the visibility map that no record names.
 */
static bool
is_kept_fork(ForkNumber fork)
{
	return ogel_follows ? fork == MAIN_FORKNUM : fork != FSM_FORKNUM;
}

/* Writes a copy of a group's entries. */
static bool
write_group(int file, uint32 number, CacheEntry *entries)
{
	SavedGroup	saved = {0, PG_UINT16_MAX};

	for (CacheEntry *entry = entries; entry < entries + GROUP_ENTRIES; entry++)
	{
		pg_atomic_init_u32(&entry->pins, 0);
		if (entry->state == ENTRY_VALID && is_kept_fork(entry->key.fork))
			saved.npages++;
		else
			memset(entry, 0, sizeof(*entry));
	}
	saved.checksum = checksum_of(entries, GROUP_BYTES);
	cache_table->saved_groups[number] = saved;
	errno = ENOSPC;				/* for a partial write */
	return pg_pwrite(file, entries, GROUP_BYTES, offset_of(number)) == GROUP_BYTES;
}

/* Returns whether any of the entries is freed. */
static bool
copy_group(uint32 number, CacheEntry *entries)
{
	bool		has_freed = false;

	for (int i = 0; i < GROUP_ENTRIES; i++)
	{
		memcpy(&entries[i], entry_of(number, i), sizeof(CacheEntry));
		has_freed |= is_freed(&entries[i]);
	}
	return has_freed;
}

static int
open_for_saving(void)
{
	return BasicOpenFile(TABLE_FILE, O_WRONLY | O_CREAT | O_CLOEXEC | PG_BINARY);
}

/* Returns the result without changing errno. */
static bool
close_after(int file, bool succeeded)
{
	int			save_errno = errno;

	close(file);
	errno = save_errno;
	return succeeded;
}

/*
 * Takes no lock.  A group is marked unchanged before it is copied, and others
 * mark it after their change, so an outdated or torn copy is saved again.
 */
bool
cache_table_save_some(uint32 *next)
{
	int			file = open_for_saving();
	int			ncopied = 0;

	if (file < 0)
		return false;
	for (; *next < groups_reached(); (*next)++)
	{
		pg_atomic_uint32 *state = &cache_table->groups[*next];
		CacheEntry	entries[GROUP_ENTRIES];
		uint32		expected = GROUP_CHANGED;

		if (pg_atomic_read_u32(state) != GROUP_CHANGED)
			continue;
		if (ncopied++ == GROUPS_PER_STEP)
			return close_after(file, true);
		if (!pg_atomic_compare_exchange_u32(state, &expected, GROUP_UNCHANGED))
			continue;
		if (copy_group(*next, entries))
		{
			/* Only the final save can erase pages. */
			expected = GROUP_UNCHANGED;
			(void) pg_atomic_compare_exchange_u32(state, &expected, GROUP_DEFERRED);
		}
		else if (!write_group(file, *next, entries))
		{
			pg_atomic_write_u32(state, GROUP_CHANGED);
			return close_after(file, false);
		}
	}
	*next = 0;
	return close_after(file, true);
}

static bool
erase(const Hole *hole)
{
	return hole->end == hole->begin || file_cache_io_erase(hole->begin * BLCKSZ, (hole->end - hole->begin) * BLCKSZ);
}

/*
 * Otherwise the rows of a dropped table could stay on the disk indefinitely
 * (hazard F7).  The hole of each way can continue in the next group.
 */
static bool
erase_freed_pages(uint32 number, const CacheEntry *entries, Hole *holes)
{
	uint64		capacity = blocks_before(pg_atomic_read_u32(&cache_table->nways));

	for (int i = 0; i < GROUP_ENTRIES; i++)
	{
		Hole	   *hole = &holes[i % WAYS];
		uint64		block;

		if (!is_freed(&entries[i]) || (block = block_of(entry_of(number, i))) >= capacity)
			continue;
		if (block != hole->end || block % LONGEST_HOLE == 0)
		{
			if (!erase(hole))
				return false;
			hole->begin = block;
		}
		hole->end = block + 1;
	}
	return true;
}

static bool
write_table(int file, pg_crc32c *checksum)
{
	TableHeader header = {TABLE_VERSION, GROUP_BYTES, cache_table->base_sets};
	uint32		nreached = groups_reached();
	Hole		holes[WAYS] = {0};
	ssize_t		length;

	for (uint32 number = 0; number < nreached; number++)
	{
		uint32		state = pg_atomic_read_u32(&cache_table->groups[number]);
		CacheEntry	entries[GROUP_ENTRIES];

		if (state != GROUP_EMPTY)
			header.ngroups = number + 1;
		if (state != GROUP_CHANGED && state != GROUP_DEFERRED)
			continue;
		if ((copy_group(number, entries) && !erase_freed_pages(number, entries, holes)) ||
			!write_group(file, number, entries))
			return false;
	}
	for (int way = 0; way < WAYS; way++)
		if (!erase(&holes[way]))
			return false;
	for (int i = 0; i < FORK_BUCKETS; i++)
		header.fork_ends[i] = pg_atomic_read_u32(&cache_table->fork_ends[i]);
	*checksum = table_checksum(&header, cache_table->saved_groups);
	length = header.ngroups * sizeof(SavedGroup);
	errno = ENOSPC;				/* for a partial write */
	return pg_pwrite(file, cache_table->saved_groups, length, offset_of(header.ngroups)) == length &&
		pg_pwrite(file, &header, sizeof(header), 0) == sizeof(header) &&
		ftruncate(file, offset_of(header.ngroups) + length) == 0;
}

bool
cache_table_save(pg_crc32c *checksum)
{
	int			file = open_for_saving();

	return file >= 0 && close_after(file, write_table(file, checksum));
}
