/*-------------------------------------------------------------------------
 *
 * page_client.h
 *	  Questions to the page server.  Every call waits for the answer.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_PAGE_CLIENT_H
#define OGEL_PAGE_CLIENT_H

#include "access/xlogdefs.h"
#include "page_protocol.h"
#include "relfork.h"

extern void page_client_get_pages(const RelFork *key, const BlockNumber *blocks,
								  void **buffers, int nblocks,
								  XLogRecPtr not_modified_since);
extern bool page_client_get_extent(const RelFork *key, const BlockNumber *blocks,
								   void **buffers, int nblocks, int required,
								   XLogRecPtr not_modified_since);
extern bool page_client_nblocks(const RelFork *key, XLogRecPtr not_modified_since,
								BlockNumber *nblocks);

/*
 * Which of the forks do not exist?  A bit for each.  None when the page server
 * has difficulties: the question for one fork waits for their end.
 */
#define MAX_SIZES_PER_QUESTION	64
extern uint64 page_client_absent(const RelFork *keys, int nkeys, XLogRecPtr not_modified_since);

extern uint64 page_client_database_size(Oid spcOid, Oid dbOid,
										XLogRecPtr not_modified_since);

/* Fills a buffer of a segment's size.  Returns the bytes read, or 0 if the segment does not exist. */
extern size_t page_client_slru_segment(uint8 kind, uint32 segment, XLogRecPtr not_modified_since, char *buffer);

/*
 * For the readahead: a request without waiting, and the wait for any one
 * answer.  False when the connection is not usable or breaks.  Answers go to
 * whom page_client_init() has named, which says whether it had asked.
 */
typedef bool (*PrefetchedTaker) (const PageAnswer *answer, char *message);
extern void page_client_init(PrefetchedTaker take);
extern bool page_client_prefetch(const RelFork *key, const BlockNumber *blocks, int nblocks,
								 XLogRecPtr not_modified_since, uint64 *request_id);
extern bool page_client_receive_prefetched(void);

#endif							/* OGEL_PAGE_CLIENT_H */
