/*-------------------------------------------------------------------------
 *
 * file_cache_io.h
 *	  The file of the file cache.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_FILE_CACHE_IO_H
#define OGEL_FILE_CACHE_IO_H

#include "port/pg_crc32c.h"
#include "port/pg_iovec.h"
#include "relfork.h"

/* Makes what may throw.  Call it in every process before what follows. */
extern void file_cache_io_prepare(void);

/* Removes that of an earlier server, in the postmaster. */
extern void file_cache_io_remove(void);

/*
 * Reads or writes pages that lie one behind the other.  Returns how many, from
 * the first on; does not throw.
 */
extern int	file_cache_io_read(off_t offset, struct iovec *pages, int npages);
extern int	file_cache_io_write(off_t offset, struct iovec *pages, int npages);

/* Cuts off what lies behind; if that fails, only space is wasted. */
extern bool file_cache_io_cut(off_t size);

/* Turns a range into a hole. */
extern bool file_cache_io_erase(off_t offset, off_t length);

extern pg_crc32c file_cache_io_checksum(const RelFork *key, BlockNumber blocknum, const void *page);

#endif							/* OGEL_FILE_CACHE_IO_H */
