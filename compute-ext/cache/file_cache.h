/*-------------------------------------------------------------------------
 *
 * file_cache.h
 *	  Pages of permanent relations on the local disk.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_FILE_CACHE_H
#define OGEL_FILE_CACHE_H

#include "access/xlogdefs.h"
#include "relfork.h"

extern void file_cache_define(void);
extern void file_cache_shmem_request(void);
extern void file_cache_shmem_init(void);

/* When a page may evict another */
typedef enum Admission
{
	ADMIT_ALWAYS,
	ADMIT_AT_SECOND_MISS,
	ADMIT_IF_FREE,
	ADMIT_UNREQUESTED,			/* if free, and evicted first until it is read */
} Admission;

/* Blocks of one call: each has a bit */
#define FILE_CACHE_MAX_BLOCKS	32

extern uint64 file_cache_readv(const RelFork *key, BlockNumber first, void *const *buffers,
							   uint64 wanted, int *unrequested);
extern bool file_cache_contains(const RelFork *key, BlockNumber blocknum);
extern void file_cache_prefetch(const RelFork *key, BlockNumber first, int nblocks);
extern bool file_cache_has_room(const RelFork *key, BlockNumber blocknum);

/* a version that leaves the buffer pool: the newest there is */
extern void file_cache_write(const RelFork *key, BlockNumber blocknum, const void *page);

/*
 * What the page server answered when it was asked for not_modified_since, one
 * for each block, as buffers are; those whose bits are set in answered.
 */
extern void file_cache_write_answers(const RelFork *key, BlockNumber first, void *const *buffers,
									 uint64 answered, const XLogRecPtr *not_modified_since,
									 Admission admission);

/* Blocks that fit */
extern uint64 file_cache_capacity(void);

/* Blocks that are here */
extern uint64 file_cache_used(void);

/* none of these throws or touches the cache's pages */
extern void file_cache_drop(const RelFork *key, BlockNumber begin, BlockNumber end);
extern void file_cache_drop_database(Oid dbOid);

/* all forks; they may stay for a while, since it is done for many relations at once */
extern void file_cache_drop_relation(RelFileLocator rlocator);
extern void file_cache_drop_relations_now(void);

/* The requested pages that are here, or a sample of a large cache, with their use counts */
typedef void (*FileCacheVisitor) (const RelFork *key, BlockNumber blocknum, int usage,
								  void *context);
extern void file_cache_visit(FileCacheVisitor visit, void *context);

/* Every page that is here.  Checks for interrupts. */
extern void file_cache_visit_all(FileCacheVisitor visit, void *context);

/* Since the start of the server; pages where nothing else is said */
typedef struct FileCacheStats
{
	uint64		size_bytes;		/* in force now */
	uint64		used_bytes;
	uint64		hits;
	uint64		misses;
	uint64		writes;
	uint64		evictions;
	uint64		bad_checksums;
	uint64		io_errors;
} FileCacheStats;

extern FileCacheStats file_cache_stats(void);

#endif							/* OGEL_FILE_CACHE_H */
