/*-------------------------------------------------------------------------
 *
 * toast_prefetch.c
 *	  Prefetching for the TOAST values of rows that are returned or aggregated.
 *
 * While the consumer of a node's rows misses pages, a wrapper reads rows ahead,
 * and passes their TOAST pointers to toast_values.c.  early_evaluation.c decides
 * where that is safe.  The wrapper removes itself when it is of no use, so other
 * scans pay only for their first rows.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "early_evaluation.h"
#include "executor/executor.h"
#include "guc.h"
#include "optimizer/optimizer.h"
#include "readahead.h"
#include "row_queue.h"
#include "toast_prefetch.h"
#include "toast_values.h"
#include "utils/memutils.h"

/* By the planner's estimate */
#define MIN_ROWS	4

/* The wrapper is removed after this many rows without a miss. */
#define IDLE_ROWS	256

typedef struct ToastPrefetch
{
	NodeHook	hook;
	AggState   *aggregate;
	RowQueue	queue;
	int			idle_rows;

	/* Set up for the first batch */
	MemoryContext row_memory;
	Bitmapset  *columns;		/* as from pull_varattnos(), if there is an
								 * aggregate */
}			ToastPrefetch;

static void
collect_values(ToastPrefetch * state, int position, ToastValues *values)
{
	TupleTableSlot *row = state->queue.rows[position];

	for (AttrNumber column = 1; column <= row->tts_nvalid; column++)
		if (state->aggregate == NULL || bms_is_member(column - FirstLowInvalidHeapAttributeNumber, state->columns))
			toast_values_add(values, row, column, position);
}

/* Values that were stored one after the other are left to sequential readahead. */
static bool
are_scattered(const ToastValues *values)
{
	for (int i = 1; i < values->count; i++)
		if (values->ids[i] - values->ids[i - 1] > 2)
			return true;
	return false;
}

static void
prefetch_rows(ToastPrefetch * state)
{
	RowQueue   *queue = &state->queue;
	ToastValues values = {0};
	int			done;

	while (queue->prefetched < queue->count && values.count < MAX_READAHEAD)
		collect_values(state, queue->prefetched++, &values);
	if (!are_scattered(&values))
	{
		/* The rows in between need not be copied. */
		queue->pace.pause = IDLE_ROWS / 2;
		return;
	}
	done = toast_values_request(&values, &queue->pace);
	if (done < values.count)
		queue->prefetched = Max(values.rows[done], queue->next + 1);
}

static void
set_up(ToastPrefetch * state)
{
	MemoryContext caller = MemoryContextSwitchTo(state->hook.node->state->es_query_cxt);

	state->row_memory = AllocSetContextCreate(CurrentMemoryContext, "ogel rows", ALLOCSET_DEFAULT_SIZES);
	if (state->aggregate != NULL)
	{
		Plan	   *plan = state->aggregate->ss.ps.plan;

		pull_varattnos((Node *) list_make2(plan->targetlist, plan->qual), OUTER_VAR, &state->columns);
	}
	MemoryContextSwitchTo(caller);
}

/* Returns the node's next row, which may also begin a new queue. */
static TupleTableSlot *
read_ahead(ToastPrefetch * state, PlanState *node)
{
	RowQueue   *queue = &state->queue;
	bool		missed = queue->calls++ > 0 && queue->pace.misses != readahead_misses;
	int			size = key_prefetch_begin_batch(&queue->pace);
	TupleTableSlot *row = queue->exhausted ? NULL : state->hook.wrapped(node);

	state->idle_rows = missed ? 0 : state->idle_rows + 1;
	if (TupIsNull(row))
	{
		row_queue_reset(PointerGetDatum(queue));
		/* A cursor can be rewound, and then fetched row by row. */
		if (state->aggregate == NULL)
			ExecSetExecProcNode(node, state->hook.wrapped);
	}
	else if (state->idle_rows > IDLE_ROWS || (missed && size > 1 && !plan_may_run_early(node, true)))
		ExecSetExecProcNode(node, state->hook.wrapped);
	else if (missed && size > 1)
	{
		if (state->row_memory == NULL)
			set_up(state);
		row_queue_fill(queue, &state->hook, state->row_memory, ExecGetResultType(node), row, size);
	}
	/* The node's own misses do not count. */
	queue->pace.misses = readahead_misses;
	return row;
}

/* The consumer reads all rows, so the queue is empty at any rescan. */
static TupleTableSlot *
next_row(PlanState *node)
{
	ToastPrefetch *state = node_hook_state(node, next_row);
	RowQueue   *queue = &state->queue;

	if (queue->next == queue->count)
	{
		TupleTableSlot *row = read_ahead(state, node);

		if (queue->next == queue->count)
			return row;
	}
	if (queue->next == queue->prefetched)
		prefetch_rows(state);
	return queue->rows[queue->next++];
}

void
toast_prefetch_prepare(PlanState *node, AggState *aggregate)
{
	ToastPrefetch *state;

	if (node->plan->plan_rows < MIN_ROWS)
		return;
	state = node_hook_install(node, next_row, sizeof(ToastPrefetch));
	state->aggregate = aggregate;
}
