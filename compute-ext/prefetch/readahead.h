/*-------------------------------------------------------------------------
 *
 * readahead.h
 *	  Pages asked for before they are needed.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_READAHEAD_H
#define OGEL_READAHEAD_H

#include "page_protocol.h"
#include "relfork.h"

/* A scan that knows its next blocks, and requests them when it misses a page */
typedef struct BlockSource
{
	RelFork		key;

	/* Returns whether the block is one of the scan's.  Must not read pages. */
	bool		(*missed) (void *arg, BlockNumber block);
	void	   *arg;
} BlockSource;

/* The source whose plan node is executing, or NULL */
extern BlockSource *readahead_source;

/* Reads of this process that neither shared buffers nor the file cache served */
extern uint64 readahead_misses;

extern void readahead_process_init(void);
extern bool readahead_is_remote(const RelFork *key, BlockNumber blocknum);
extern bool readahead_is_wanted(const RelFork *key, BlockNumber blocknum);
extern void readahead_advise(const RelFork *key, BlockNumber first, int nblocks);
extern void readahead_want(const RelFork *key, BlockNumber blocknum);

/* sends what is wanted so far, which a take would do too */
extern void readahead_send(void);
extern void readahead_by_index(const RelFileLocator *table);

extern uint64 readahead_takev(const RelFork *key, BlockNumber first, void *const *buffers,
							  uint64 wanted, XLogRecPtr *not_modified_since);
extern int	readahead_widest_window(void);
extern bool readahead_advance(const RelFork *key, BlockNumber begin, BlockNumber end, BlockNumber limit);

#endif							/* OGEL_READAHEAD_H */
