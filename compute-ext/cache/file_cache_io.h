/*-------------------------------------------------------------------------
 *
 * file_cache_io.h
 *	  The files of the file cache.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_FILE_CACHE_IO_H
#define OGEL_FILE_CACHE_IO_H

#include "port/pg_crc32c.h"
#include "port/pg_iovec.h"
#include "relfork.h"

/* Offsets continue from one file to the next.  No range may span two files. */
#define CACHE_FILE_BYTES	((off_t) 1 << 30)

/* Makes what may throw.  Call it in every process before what follows. */
extern void file_cache_io_prepare(void);

/* Removes those of an earlier server, in the postmaster. */
extern void file_cache_io_remove(void);

/*
 * Reads or writes pages that lie one behind the other.  Returns how many, from
 * the first on.  Throws only if there is no memory to open a file; the pages'
 * entries then stay unusable, which is safe.
 */
extern int	file_cache_io_read(off_t offset, struct iovec *pages, int npages);
extern int	file_cache_io_write(off_t offset, struct iovec *pages, int npages);

extern void file_cache_io_prefetch(off_t offset, off_t length);

/* Cuts off what lies behind; if that fails, only space is wasted. */
extern bool file_cache_io_cut(off_t size);

/* Turns a range into a hole. */
extern bool file_cache_io_erase(off_t offset, off_t length);

extern pg_crc32c file_cache_io_checksum(const RelFork *key, BlockNumber blocknum, const void *page);

#endif							/* OGEL_FILE_CACHE_IO_H */
