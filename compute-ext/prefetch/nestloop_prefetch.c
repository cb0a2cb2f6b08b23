/*-------------------------------------------------------------------------
 *
 * nestloop_prefetch.c
 *	  Prefetching for nested loops that look up each outer row in a B-tree.
 *
 * While the join misses pages, a wrapper around its outer node reads rows ahead
 * into a queue, and passes their keys to key_prefetch.c.  The join receives the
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
#include "row_queue.h"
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
	KeyLookup  *lookup;
	IndexRuntimeKeyInfo *runtime_keys;
	int			nruntime_keys;
	ExprContext *key_context;
	MemoryContext row_memory;
} LoopPrefetch;

/* Computes the inner scan's keys from the join's parameters.  False if one is null. */
static bool
compute_keys(LoopPrefetch *state, ScanKey columns)
{
	for (int i = 0; i < state->nruntime_keys; i++)
	{
		IndexRuntimeKeyInfo *key = &state->runtime_keys[i];
		bool		isnull;
		Datum		value = ExecEvalExpr(key->key_expr, state->key_context, &isnull);

		if (isnull)
			return false;
		/* the comparison runs under a buffer lock */
		if (key->key_toastable)
			value = PointerGetDatum(PG_DETOAST_DATUM(value));
		columns[key->scan_key->sk_attno - 1].sk_argument = value;
	}
	return true;
}

/*
 * The join is between two outer rows, so its parameters are free: it sets them
 * again before it runs the inner side.  A key whose arithmetic fails is
 * skipped, and the join raises that error if it reaches the row.
 */
static bool
load_key(void *arg, int n, ScanKey columns)
{
	LoopPrefetch *state = arg;
	TupleTableSlot *row = state->queue.rows[state->queue.next + n];
	MemoryContext caller = CurrentMemoryContext;
	volatile bool loaded = false;

	foreach_node(NestLoopParam, param, ((NestLoop *) state->join->js.ps.plan)->nestParams)
	{
		ParamExecData *data = &state->key_context->ecxt_param_exec_vals[param->paramno];

		data->value = slot_getattr(row, param->paramval->varattno, &data->isnull);
	}
	ResetExprContext(state->key_context);
	MemoryContextSwitchTo(state->key_context->ecxt_per_tuple_memory);
	PG_TRY();
	{
		loaded = compute_keys(state, columns);
	}
	PG_CATCH();
	{
		/* a cast of NaN or infinity to an integer is "not supported" */
		if (ERRCODE_TO_CATEGORY(geterrcode()) != ERRCODE_DATA_EXCEPTION &&
			geterrcode() != ERRCODE_FEATURE_NOT_SUPPORTED)
			PG_RE_THROW();
		MemoryContextSwitchTo(caller);
		FlushErrorState();
	}
	PG_END_TRY();
	MemoryContextSwitchTo(caller);
	return loaded;
}

static bool
use_index(LoopPrefetch *state, Relation index, ScanKey keys, int nkeys,
		  IndexRuntimeKeyInfo *runtime_keys, int nruntime_keys)
{
	for (int i = 0; i < nkeys; i++)
	{
		bool		constant = true;

		for (int j = 0; j < nruntime_keys; j++)
			constant &= runtime_keys[j].scan_key != &keys[i];
		if ((keys[i].sk_flags & SK_SEARCHARRAY) || (constant && (keys[i].sk_flags & SK_ISNULL)))
			return false;
	}
	state->runtime_keys = runtime_keys;
	state->nruntime_keys = nruntime_keys;
	return nruntime_keys > 0 && key_prefetch_init(state->lookup, index, keys, nkeys);
}

/* Sets up the lookup from the index scan with which the inner side begins, if any. */
static bool
find_lookup(LoopPrefetch *state, PlanState *node)
{
	IndexScanState *plain = (IndexScanState *) node;
	IndexOnlyScanState *only = (IndexOnlyScanState *) node;
	BitmapIndexScanState *bitmap = (BitmapIndexScanState *) node;
	bool		found;

	/* its result would belong to the previous outer row */
	if (node->initPlan != NIL)
		return false;
	switch (nodeTag(node))
	{
		case T_IndexScanState:
			found = ScanDirectionIsForward(((IndexScan *) node->plan)->indexorderdir) &&
				use_index(state, plain->iss_RelationDesc, plain->iss_ScanKeys, plain->iss_NumScanKeys,
						  plain->iss_RuntimeKeys, plain->iss_NumRuntimeKeys);
			break;
		case T_IndexOnlyScanState:
			found = ScanDirectionIsForward(((IndexOnlyScan *) node->plan)->indexorderdir) &&
				use_index(state, only->ioss_RelationDesc, only->ioss_ScanKeys, only->ioss_NumScanKeys,
						  only->ioss_RuntimeKeys, only->ioss_NumRuntimeKeys);
			state->lookup->index_only = true;
			break;
		case T_BitmapHeapScanState:
			found = find_lookup(state, outerPlanState(node));
			break;
		case T_BitmapIndexScanState:
			return use_index(state, bitmap->biss_RelationDesc, bitmap->biss_ScanKeys, bitmap->biss_NumScanKeys,
							 bitmap->biss_RuntimeKeys, bitmap->biss_NumRuntimeKeys);
		case T_AggState:
		case T_LimitState:
		case T_MemoizeState:
		case T_NestLoopState:
		case T_SortState:
			found = find_lookup(state, outerPlanState(node));
			state->lookup->first_match |= IsA(node, LimitState) && !IsA(outerPlanState(node), SortState);
			return found;
		default:
			return false;
	}
	state->lookup->heap = ((ScanState *) node)->ss_currentRelation;
	return found;
}

static bool
set_up(LoopPrefetch *state)
{
	JoinState  *join = &state->join->js;
	EState	   *estate = join->ps.state;
	MemoryContext caller = MemoryContextSwitchTo(estate->es_query_cxt);
	bool		found;

	state->lookup = palloc0(sizeof(KeyLookup));
	found = find_lookup(state, innerPlanState(join));
	MemoryContextSwitchTo(caller);
	if (!found)
		return false;
	state->lookup->first_match |= join->jointype == JOIN_SEMI || join->jointype == JOIN_ANTI;
	state->lookup->load = load_key;
	state->lookup->arg = state;
	state->key_context = CreateExprContext(estate);
	state->row_memory = AllocSetContextCreate(estate->es_query_cxt, "ogel outer rows", ALLOCSET_DEFAULT_SIZES);
	return true;
}

/* Runs once per scan, because a rescan can invalidate the results of InitPlans. */
static bool
check_scan(LoopPrefetch *state)
{
	if (state->lookup == NULL && !set_up(state))
		return false;
	for (int i = 0; i < state->nruntime_keys; i++)
		if (!key_may_run_early(state->runtime_keys[i].key_expr->expr, state->hook.node->state))
			return false;
	return plan_may_run_early(state->hook.node, state->runs_to_end);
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

		/* an error that load_key() catches would reset the interrupt holdoff */
		if (TupIsNull(row) || queue->calls <= FIRST_ROWS ||
			(size = key_prefetch_begin_batch(&queue->pace)) < 2 || !INTERRUPTS_CAN_BE_PROCESSED())
			return row;
		state->disabled = !queue->checked && !check_scan(state);
		if (state->disabled)
			return row;
		queue->checked = true;
		row_queue_fill(queue, &state->hook, state->row_memory, row, size);
	}
	if (queue->next == queue->prefetched)
		queue->prefetched += key_prefetch_run(state->lookup, &queue->pace, queue->count - queue->next);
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
	state->join = join;
	state->runs_to_end = runs_to_end;
}
