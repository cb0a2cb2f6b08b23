/*-------------------------------------------------------------------------
 *
 * file_cache_io.c
 *	  The files of the file cache.
 *
 * Where which page lies is file_cache.c's business.  There is a file for each
 * gigabyte, because file systems lock a file for every buffered write.  They
 * are named like the segments of a relation, and never synced.  Each process
 * opens them for itself, so a running server empties them but removes none.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "crc_lanes.h"
#include "file_cache_io.h"
#include "guc.h"
#include "storage/fd.h"
#include "utils/wait_event.h"
#include "waits.h"

#define CACHE_FILE		"ogel_file_cache"

/* Sizes are rounded up by at most a sixteenth. */
#define MAX_FILES		(LARGEST_FILE_CACHE_MB / 1024 / 16 * 17)

static File files[MAX_FILES];	/* 0 until this process opens it */
static uint32 wait_read = 0;
static uint32 wait_write = 0;

void
file_cache_io_prepare(void)
{
	if (wait_read == 0)
	{
		wait_write = WaitEventExtensionNew(WAIT_FILE_CACHE_WRITE);
		wait_read = WaitEventExtensionNew(WAIT_FILE_CACHE_READ);
	}
}

/* Returns the name and the first offset of the next cache file, or NULL. */
static const char *
next_file(DIR *directory, off_t *begin)
{
	struct dirent *found;

	while ((found = readdir(directory)) != NULL)
	{
		unsigned int number = 0;

		if (strcmp(found->d_name, CACHE_FILE) == 0 || sscanf(found->d_name, CACHE_FILE ".%5u", &number) == 1)
		{
			*begin = number * CACHE_FILE_BYTES;
			return found->d_name;
		}
	}
	return NULL;
}

void
file_cache_io_remove(void)
{
	DIR		   *directory = opendir(".");
	const char *name;
	off_t		begin;

	if (directory == NULL)
		ereport(FATAL, (errcode_for_file_access(), errmsg("could not open the data directory: %m")));
	while ((name = next_file(directory, &begin)) != NULL)
		if (unlink(name) != 0)
			ereport(FATAL,
					(errcode_for_file_access(),
					 errmsg("could not remove file \"%s\": %m", name),
					 errdetail("The file contains stale pages from an earlier server run.")));
	closedir(directory);
}

/* The file that holds the offset; negative if it cannot be opened */
static File
file_at(off_t offset)
{
	int			number = offset / CACHE_FILE_BYTES;

	Assert(number < MAX_FILES);
	if (files[number] <= 0)
	{
		char		name[32] = CACHE_FILE;

		if (number > 0)
			snprintf(name, sizeof(name), CACHE_FILE ".%d", number);

		/* Programs that a session starts must not inherit the pages. */
		files[number] = PathNameOpenFile(name, O_RDWR | O_CREAT | O_CLOEXEC | PG_BINARY);
	}
	return files[number];
}

int
file_cache_io_read(off_t offset, struct iovec *pages, int npages)
{
	File		file = file_at(offset);
	ssize_t		nread = file < 0 ? -1 : FileReadV(file, pages, npages, offset % CACHE_FILE_BYTES, wait_read);

	return nread < 0 ? 0 : nread / BLCKSZ;
}

int
file_cache_io_write(off_t offset, struct iovec *pages, int npages)
{
	File		file = file_at(offset);
	ssize_t		nwritten = file < 0 ? -1 : FileWriteV(file, pages, npages, offset % CACHE_FILE_BYTES, wait_write);

	return nwritten < 0 ? 0 : nwritten / BLCKSZ;
}

void
file_cache_io_prefetch(off_t offset, off_t length)
{
	File		file = length == 0 ? -1 : file_at(offset);

	if (file >= 0)
		(void) FilePrefetch(file, offset % CACHE_FILE_BYTES, length, wait_read);
}

/* By name, so that the postmaster opens no descriptor for all to share */
bool
file_cache_io_cut(off_t size)
{
	DIR		   *directory = opendir(".");
	bool		succeeded = true;
	const char *name;
	off_t		begin;

	if (directory == NULL)
		return false;
	while ((name = next_file(directory, &begin)) != NULL)
	{
		off_t		length = Max(size - begin, 0);
		struct stat status;

		if (length < CACHE_FILE_BYTES &&
			(stat(name, &status) != 0 || (status.st_size > length && truncate(name, length) != 0)))
			succeeded = false;
	}
	closedir(directory);
	return succeeded;
}

bool
file_cache_io_erase(off_t offset, off_t length)
{
	File		file = file_at(offset);

	/* FileSize() reopens the kernel's descriptor if necessary. */
	offset %= CACHE_FILE_BYTES;
	return file >= 0 && FileSize(file) >= 0 &&
		(fallocate(FileGetRawDesc(file), FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset, length) == 0 ||
		 FileZero(file, offset, length, wait_write) == 0);
}

pg_crc32c
file_cache_io_checksum(const RelFork *key, BlockNumber blocknum, const void *page)
{
	pg_crc32c	checksum;

	INIT_CRC32C(checksum);
	COMP_CRC32C(checksum, key, sizeof(RelFork));
	COMP_CRC32C(checksum, &blocknum, sizeof(blocknum));
	checksum = crc_lanes(checksum, page, BLCKSZ);
	FIN_CRC32C(checksum);
	return checksum;
}
