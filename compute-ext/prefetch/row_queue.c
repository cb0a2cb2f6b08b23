/*-------------------------------------------------------------------------
 *
 * row_queue.c
 *	  Rows that a prefetcher has read ahead from a plan node.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "executor/executor.h"
#include "miscadmin.h"
#include "row_queue.h"
#include "utils/memutils.h"

/*
 * Queues the row and those after it, within work_mem.  Expressions accept a
 * virtual slot in place of any other kind.  The type must not be reference-counted.
 */
void
row_queue_fill(RowQueue * queue, NodeHook *hook, MemoryContext memory, TupleDesc type, TupleTableSlot *row, int size)
{
	MemoryContextReset(memory);
	queue->rows = MemoryContextAlloc(memory, size * sizeof(TupleTableSlot *));
	queue->count = queue->next = queue->prefetched = 0;
	while (!TupIsNull(row))
	{
		MemoryContext caller = MemoryContextSwitchTo(memory);
		TupleTableSlot *copy = MakeTupleTableSlot(type, &TTSOpsVirtual);

		MemoryContextSwitchTo(caller);
		queue->rows[queue->count++] = ExecCopySlot(copy, row);
		if (queue->count == size || MemoryContextMemAllocated(memory, false) / 1024 > work_mem)
			return;
		row = hook->wrapped(hook->node);
	}
	queue->exhausted = true;
}

void
row_queue_reset(Datum arg)
{
	memset(DatumGetPointer(arg), 0, sizeof(RowQueue));
}
