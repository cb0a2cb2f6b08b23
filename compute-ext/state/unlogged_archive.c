/*-------------------------------------------------------------------------
 *
 * unlogged_archive.c
 *	  Copies the pages of unlogged relations into the WAL, and back into files.
 *
 * The archive is a series of auxiliary files, which docs/formats.md describes.
 * Pages that the next start would create from an init fork anyway are omitted.
 *
 * The data directory is discarded after the stop, so the relations' disk space
 * is freed as they are copied, and the WAL needs little additional space.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zstd.h>

#include "access/xlog.h"
#include "aux_file.h"
#include "local_pages.h"
#include "publish.h"
#include "storage/bufmgr.h"
#include "storage/fd.h"
#include "unlogged_archive.h"
#include "unlogged_files.h"

#define PART_PAGES	256
#define PART_BYTES	(PART_PAGES * sizeof(SavedPage))
#define PART_PATH	UNLOGGED_DIRECTORY "/%u"

/* Before a suspension, the supervisor allocates the archive's disk space in this file. */
#define RESERVE_FILE	"ogel_archive_reserve"

typedef struct SavedPage
{
	RelFileLocator relation;
	int32		fork;
	uint64		block;
	PGAlignedBlock contents;
} SavedPage;

StaticAssertDecl(sizeof(SavedPage) == 24 + BLCKSZ, "the format has no padding");

typedef struct Archive
{
	XLogRecPtr	begin;
	uint32		nparts;
	int			npages;
	SavedPage	pages[PART_PAGES];
	char		compressed[ZSTD_COMPRESSBOUND(PART_BYTES)];
} Archive;

static void
copy_page(RelFileLocator relation, ForkNumber fork, BlockNumber block, PGAlignedBlock *copy)
{
	Buffer		buffer = ReadBufferWithoutRelcache(relation, fork, block, RBM_NORMAL, NULL, false);

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	memcpy(copy->data, BufferGetPage(buffer), BLCKSZ);
	/* A later write would allocate the freed space again. */
	FlushOneBuffer(buffer);
	UnlockReleaseBuffer(buffer);
}

/* A sequence's position is saved in its init fork. */
static bool
differs_from_init_fork(RelFileLocator relation)
{
	uint64		nblocks = unlogged_blocks(relation, MAIN_FORKNUM);
	PGAlignedBlock current;
	PGAlignedBlock initial;

	if (nblocks != unlogged_blocks(relation, INIT_FORKNUM))
		return true;
	for (BlockNumber block = 0; block < nblocks; block++)
	{
		copy_page(relation, MAIN_FORKNUM, block, &current);
		copy_page(relation, INIT_FORKNUM, block, &initial);
		if (memcmp(current.data, initial.data, BLCKSZ) != 0)
			return nblocks > 1 || !page_is_sequence(current.data);
	}
	return false;
}

/* Frees only the space of the next part, so that other processes cannot take the rest. */
static void
release_reserve(off_t bytes)
{
	struct stat status;

	if (stat(RESERVE_FILE, &status) == 0 && truncate(RESERVE_FILE, Max(status.st_size - bytes, 0)) != 0)
		(void) unlink(RESERVE_FILE);
}

static void
end_part(Archive *archive)
{
	size_t		size = ZSTD_compress(archive->compressed, sizeof(archive->compressed),
									 archive->pages, archive->npages * sizeof(SavedPage), 1);
	StringInfoData record;

	if (ZSTD_isError(size))
		elog(ERROR, "could not compress unlogged tables: %s", ZSTD_getErrorName(size));
	release_reserve(sizeof(archive->compressed));
	aux_files_begin(&record);
	aux_files_put_raw(&record, psprintf(PART_PATH, archive->nparts++), archive->compressed, size);
	publish_exempt_wal(archive->begin, aux_files_log(&record));
	archive->npages = 0;
}

/* Frees the pages of the block's segment up to the block, if the file system can. */
static void
release_pages(RelFileLocator relation, ForkNumber fork, BlockNumber block)
{
#ifdef FALLOC_FL_PUNCH_HOLE
	int			file = BasicOpenFile(unlogged_segment_path(relation, fork, block), O_WRONLY | PG_BINARY);

	if (file < 0)
		return;
	(void) !fallocate(file, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, (off_t) (block % RELSEG_SIZE + 1) * BLCKSZ);
	(void) close(file);
#endif
}

static void
add_fork(Archive *archive, RelFileLocator relation, ForkNumber fork)
{
	uint64		nblocks = unlogged_blocks(relation, fork);

	for (BlockNumber block = 0; block < nblocks; block++)
	{
		SavedPage  *page = &archive->pages[archive->npages++];

		page->relation = relation;
		page->fork = fork;
		page->block = block;
		copy_page(relation, fork, block, &page->contents);
		PageSetChecksumInplace(page->contents.data, block);
		if ((block + 1) % PART_PAGES == 0 || block + 1 == nblocks)
			release_pages(relation, fork, block);
		if (archive->npages == PART_PAGES)
			end_part(archive);
	}
}

uint32
unlogged_archive_write(List *relations)
{
	Archive    *archive = palloc(sizeof(Archive));

	archive->begin = GetXLogInsertRecPtr();
	archive->nparts = archive->npages = 0;
	foreach_ptr(RelFileLocator, relation, relations)
	{
		if (differs_from_init_fork(*relation))
			for (int fork = MAIN_FORKNUM; fork < INIT_FORKNUM; fork++)
				add_fork(archive, *relation, fork);
	}
	if (archive->npages > 0)
		end_part(archive);
	(void) unlink(RESERVE_FILE);
	return archive->nparts;
}

bool
unlogged_archive_is_needed(List *relations)
{
	foreach_ptr(RelFileLocator, relation, relations)
	{
		if (differs_from_init_fork(*relation))
			return true;
	}
	return false;
}

static void
fail_extraction(const char *path)
{
	ereport(FATAL,
			(errcode_for_file_access(),
			 errmsg("could not restore unlogged tables: file \"%s\": %m", path),
			 errhint("To start with empty unlogged tables, set \"%s\" to 0.", "ogel.unlogged_save_limit")));
}

static int
read_part(const char *path, SavedPage *pages)
{
	StringInfoData content;
	size_t		size;

	if (!aux_files_read(path, &content) || truncate(path, 0) != 0)
		fail_extraction(path);
	size = ZSTD_decompress(pages, PART_BYTES, content.data, content.len);
	pfree(content.data);
	errno = EBADMSG;
	if (ZSTD_isError(size) || size % sizeof(SavedPage) != 0)
		fail_extraction(path);
	return size / sizeof(SavedPage);
}

void
unlogged_archive_extract(uint32 nparts)
{
	SavedPage  *pages = palloc(PART_BYTES);
	char	   *path = pstrdup("");
	int			file = -1;
	bool		is_wanted = false;

	for (uint32 part = 0; part < nparts; part++)
	{
		int			npages = read_part(psprintf(PART_PATH, part), pages);

		for (SavedPage *page = pages; page < pages + npages; page++)
		{
			/* A major upgrade omits invalid indexes. */
			if (page->block == 0)
				is_wanted = access(unlogged_segment_path(page->relation, INIT_FORKNUM, 0), F_OK) == 0;
			if (!is_wanted)
				continue;
			if (page->block % RELSEG_SIZE == 0)
			{
				if (file >= 0 && close(file) != 0)
					fail_extraction(path);
				pfree(path);
				path = unlogged_segment_path(page->relation, page->fork, page->block);
				if ((file = BasicOpenFile(path, O_WRONLY | O_CREAT | O_TRUNC | PG_BINARY)) < 0)
					fail_extraction(path);
			}
			/* A short write sets no error. */
			errno = ENOSPC;
			if (write(file, page->contents.data, BLCKSZ) != BLCKSZ)
				fail_extraction(path);
		}
	}
	if (file >= 0 && close(file) != 0)
		fail_extraction(path);
	pfree(pages);
}
