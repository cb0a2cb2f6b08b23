/*-------------------------------------------------------------------------
 *
 * file_cache_io.c
 *	  The file of the file cache.
 *
 * Where which page lies is file_cache.c's business.  The file is never
 * synced; each process has it open for itself.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/file_utils.h"
#include "crc_lanes.h"
#include "file_cache_io.h"
#include "storage/fd.h"
#include "utils/wait_event.h"

#define CACHE_FILE		"ogel_file_cache"

static int	file = -1;			/* this process's descriptor */
static uint32 wait_read = 0;
static uint32 wait_write = 0;

void
file_cache_io_prepare(void)
{
	if (wait_read == 0)
	{
		wait_write = WaitEventExtensionNew("OgelFileCacheWrite");
		wait_read = WaitEventExtensionNew("OgelFileCacheRead");
	}
}

void
file_cache_io_remove(void)
{
	if (unlink(CACHE_FILE) != 0 && errno != ENOENT)
		ereport(FATAL,
				(errcode_for_file_access(),
				 errmsg("could not remove file \"%s\": %m", CACHE_FILE),
				 errdetail("The file contains stale pages from an earlier server run.")));
}

static bool
is_open(void)
{
	if (file < 0)
	{
		/*
		 * programs that a session starts have no business with other
		 * databases' pages
		 */
		file = BasicOpenFile(CACHE_FILE, O_RDWR | O_CREAT | O_CLOEXEC | PG_BINARY);
		if (file >= 0)
			ReserveExternalFD();
	}
	return file >= 0;
}

int
file_cache_io_read(off_t offset, struct iovec *pages, int npages)
{
	ssize_t		nread;

	if (!is_open())
		return 0;
	pgstat_report_wait_start(wait_read);
	nread = pg_preadv(file, pages, npages, offset);
	pgstat_report_wait_end();
	return nread < 0 ? 0 : nread / BLCKSZ;
}

int
file_cache_io_write(off_t offset, struct iovec *pages, int npages)
{
	ssize_t		nwritten;

	if (!is_open())
		return 0;
	pgstat_report_wait_start(wait_write);
	nwritten = pg_pwritev(file, pages, npages, offset);
	pgstat_report_wait_end();
	return nwritten < 0 ? 0 : nwritten / BLCKSZ;
}

bool
file_cache_io_cut(off_t size)
{
	struct stat status;

	/* By name, so that the postmaster opens no descriptor for all to share */
	if (stat(CACHE_FILE, &status) != 0)
		return errno == ENOENT;
	return status.st_size <= size || truncate(CACHE_FILE, size) == 0;
}

bool
file_cache_io_erase(off_t offset, off_t length)
{
	return is_open() &&
		(fallocate(file, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset, length) == 0 ||
		 pg_pwrite_zeros(file, length, offset) == length);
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
