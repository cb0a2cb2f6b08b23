/*-------------------------------------------------------------------------
 *
 * row_lookup.c
 *	  The B-tree lookup that an inner plan performs for each outer row.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "early_evaluation.h"
#include "executor/executor.h"
#include "row_lookup.h"

/* Computes the inner scan's keys from the parameters.  False if one is null. */
static bool
compute_keys(RowLookup *state, ScanKey columns)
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
 * The executor is between two outer rows, so the parameters are free: it sets
 * them again before it runs the inner plan.  A key whose arithmetic fails is
 * skipped, and the executor raises that error if it reaches the row.
 */
static bool
load_key(void *arg, int n, ScanKey columns)
{
	RowLookup  *state = arg;
	TupleTableSlot *row = state->rows[n];
	MemoryContext caller = CurrentMemoryContext;
	volatile bool loaded = false;

	foreach_node(NestLoopParam, param, state->params)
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
use_index(RowLookup *state, Relation index, ScanKey keys, int nkeys,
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
	return nruntime_keys > 0 && key_prefetch_init(&state->keys, index, keys, nkeys);
}

/* Sets up the lookup from the index scan with which the inner plan begins, if any. */
static bool
find_lookup(RowLookup *state, PlanState *node)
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
			state->keys.index_only = true;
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
			state->keys.first_match |= IsA(node, LimitState) && !IsA(outerPlanState(node), SortState);
			return found;
		default:
			return false;
	}
	state->keys.heap = ((ScanState *) node)->ss_currentRelation;
	return found;
}

/* Returns NULL unless the plan begins with a lookup by equality. */
RowLookup *
row_lookup_create(PlanState *inner, List *params)
{
	MemoryContext caller = MemoryContextSwitchTo(inner->state->es_query_cxt);
	RowLookup  *state = palloc0(sizeof(RowLookup));
	bool		found = find_lookup(state, inner);

	MemoryContextSwitchTo(caller);
	if (!found)
		return NULL;
	state->params = params;
	state->keys.load = load_key;
	state->keys.arg = state;
	state->key_context = CreateExprContext(inner->state);
	return state;
}

/* Valid for one scan, because a rescan can invalidate the results of InitPlans. */
bool
row_lookup_may_run_early(RowLookup *state)
{
	for (int i = 0; i < state->nruntime_keys; i++)
		if (!key_may_run_early(state->runtime_keys[i].key_expr->expr, state->key_context->ecxt_estate))
			return false;
	return true;
}

/*
 * Prefetches for the queue's next rows, and returns for how many.  Interrupts
 * must not be held off: an error that load_key() catches resets the holdoff.
 */
int
row_lookup_prefetch(RowLookup *state, RowQueue * queue, int nrows)
{
	state->rows = queue->rows + queue->next;
	return key_prefetch_run(&state->keys, &queue->pace, nrows);
}
