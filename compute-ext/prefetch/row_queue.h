/*-------------------------------------------------------------------------
 *
 * row_queue.h
 *	  Rows that a prefetcher has read ahead from a plan node.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_ROW_QUEUE_H
#define OGEL_ROW_QUEUE_H

#include "key_prefetch.h"
#include "node_hook.h"

/* Reset by each rescan.  next <= count, prefetched <= count */
typedef struct RowQueue
{
	TupleTableSlot **rows;
	int			count;
	int			next;			/* the row to return */
	int			prefetched;		/* rows whose pages were requested */
	bool		exhausted;		/* the node has no row after these */
	bool		checked;		/* reading ahead is safe in this scan */
	uint64		calls;
	KeyPace		pace;
}			RowQueue;

extern void row_queue_fill(RowQueue * queue, NodeHook *hook, MemoryContext memory, TupleDesc type, TupleTableSlot *row, int size);

/* An ExprContext callback whose argument is the queue */
extern void row_queue_reset(Datum arg);

#endif							/* OGEL_ROW_QUEUE_H */
