/*-------------------------------------------------------------------------
 *
 * local_pages.h
 *	  The spill: pages whose only copy is on this server's disk.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_LOCAL_PAGES_H
#define OGEL_LOCAL_PAGES_H

#include "access/xlogdefs.h"
#include "relfork.h"
#include "storage/bufpage.h"

extern Size local_pages_shmem_size(void);
extern void local_pages_shmem_init(void);

extern void local_pages_check_growth(const RelFork *key, BlockNumber nblocks);
extern void local_pages_write(const RelFork *key, BlockNumber blocknum, const void *page);
extern bool local_pages_read(const RelFork *key, BlockNumber blocknum, void *page);
extern void local_pages_drop(const RelFork *key, BlockNumber blocknum, BlockNumber nblocks);
extern void local_pages_truncate(const RelFork *key, BlockNumber nblocks);
extern void local_pages_unlink(const RelFork *key);
extern void local_pages_drop_database(Oid dbOid);

/* first blocks of main forks, sequences among them; the page is a copy */
typedef void (*local_pages_visitor) (const RelFork *key, Page page);
extern void local_pages_visit_first(local_pages_visitor visitor);

/* From commands/sequence.c, which does not export it */
#define SEQ_MAGIC	0x1717

/* Is it the only page of a sequence? */
static inline bool
page_is_sequence(Page page)
{
	return PageGetSpecialSize(page) == MAXALIGN(sizeof(uint32)) &&
		*(uint32 *) PageGetSpecialPointer(page) == SEQ_MAGIC;
}

/* Does the page carry the LSN of a WAL record? */
static inline bool
page_has_real_lsn(const void *page)
{
	return PageGetLSN((Page) page) > FirstNormalUnloggedLSN;
}

/*
 * Does the page change without WAL?  The WAL of a sequence runs ahead of its
 * page, so that not every nextval() is logged: the page from the WAL would
 * skip values.
 */
static inline bool
page_is_ahead_of_wal(const RelFork *key, BlockNumber blocknum, const void *page)
{
	return key->fork == MAIN_FORKNUM && blocknum == 0 && page_is_sequence((Page) page);
}

/* Does the WAL reproduce this version of the page, apart from hints? */
static inline bool
page_matches_wal(const RelFork *key, BlockNumber blocknum, const void *page)
{
	return !PageIsNew((Page) page) && page_has_real_lsn(page) && !page_is_ahead_of_wal(key, blocknum, page);
}

#endif							/* OGEL_LOCAL_PAGES_H */
