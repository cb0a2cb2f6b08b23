/*-------------------------------------------------------------------------
 *
 * nestloop_prefetch.c
 *	  Prefetching for nested loops that look up each outer row in a B-tree.
 *
 * While the join misses pages, a wrapper around its outer node reads rows ahead
 * into a queue, and passes them to row_lookup.c.  The join receives the
 * same rows in the same order.  early_evaluation.c decides where that is safe.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "early_evaluation.h"
#include "executor/executor.h"
#include "key_prefetch.h"
#include "miscadmin.h"
#include "nestloop_prefetch.h"
#include "node_hook.h"
#include "readahead.h"
#include "row_lookup.h"
#include "utils/memutils.h"

/* Outer rows before the first batch: many joins end earlier */
#define FIRST_ROWS	2

typedef struct LoopPrefetch
{
	NodeHook	hook;			/* around the outer node */
	NestLoopState *join;
	bool		runs_to_end;
	bool		disabled;
	RowQueue	queue;

	/* Set up for the first batch */
	RowLookup  *lookup;
	MemoryContext row_memory;
} LoopPrefetch;

static bool
set_up(LoopPrefetch *state)
{
	JoinState  *join = &state->join->js;

	state->lookup = row_lookup_create(innerPlanState(join), ((NestLoop *) join->ps.plan)->nestParams);
	if (state->lookup == NULL)
		return false;
	state->lookup->keys.first_match |= join->jointype == JOIN_SEMI || join->jointype == JOIN_ANTI;
	state->row_memory = AllocSetContextCreate(join->ps.state->es_query_cxt, "ogel outer rows", ALLOCSET_DEFAULT_SIZES);
	return true;
}

static bool
check_scan(LoopPrefetch *state)
{
	return (state->lookup != NULL || set_up(state)) && row_lookup_may_run_early(state->lookup) &&
		plan_may_run_early(state->hook.node, state->runs_to_end);
}

static TupleTableSlot *
next_outer_row(PlanState *outer)
{
	LoopPrefetch *state = node_hook_state(outer, next_outer_row);
	RowQueue   *queue = &state->queue;

	if (state->disabled)
		return state->hook.wrapped(outer);
	if (queue->calls++ == 0)
	{
		/* ExecReScan() of the join runs this callback, and removes it */
		RegisterExprContextCallback(state->join->js.ps.ps_ExprContext, row_queue_reset, PointerGetDatum(queue));
		queue->pace.misses = readahead_misses;
	}
	if (queue->next == queue->count)
	{
		TupleTableSlot *row = queue->exhausted ? NULL : state->hook.wrapped(outer);
		int			size;

		if (TupIsNull(row) || queue->calls <= FIRST_ROWS ||
			(size = key_prefetch_begin_batch(&queue->pace)) < 2 || !INTERRUPTS_CAN_BE_PROCESSED())
			return row;
		state->disabled = !queue->checked && !check_scan(state);
		if (state->disabled)
			return row;
		queue->checked = true;
		row_queue_fill(queue, &state->hook, state->row_memory, ExecGetResultType(outer), row, size);
	}
	if (queue->next == queue->prefetched)
		queue->prefetched += row_lookup_prefetch(state->lookup, queue, queue->count - queue->next);
	return queue->rows[queue->next++];
}

void
nestloop_prefetch_prepare(NestLoopState *join, bool runs_to_end)
{
	LoopPrefetch *state;

	/* predicate locks on unneeded rows would cause serialization failures */
	if (((NestLoop *) join->js.ps.plan)->nestParams == NIL || (!runs_to_end && IsolationIsSerializable()))
		return;
	state = node_hook_install(outerPlanState(join), next_outer_row, sizeof(LoopPrefetch));
	node_hook_keep_in_leader(&state->hook);
	state->join = join;
	state->runs_to_end = runs_to_end;
}
