/*-------------------------------------------------------------------------
 *
 * subquery_prefetch.c
 *	  Prefetching for correlated subqueries that look up each row in a B-tree.
 *
 * The subqueries are in the arguments of an aggregate, or in a target list.
 * While they miss pages, a wrapper reads their input rows ahead, and requests
 * the index, heap and TOAST pages of their lookups.  The subqueries themselves
 * run at the usual time.
 *
 * A scan has no input node to wrap.  So it reads ahead with a projection that
 * only copies columns, and the wrapper applies the real one to each queued row.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_type.h"
#include "early_evaluation.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "readahead.h"
#include "row_lookup.h"
#include "subquery_prefetch.h"
#include "toast_values.h"
#include "utils/memutils.h"

/* Rows before the first batch */
#define FIRST_ROWS	2

typedef struct Subquery
{
	RowLookup  *lookup;
	List	   *wide_columns;	/* those of its result that can be in TOAST */
} Subquery;

typedef struct SubqueryPrefetch
{
	NodeHook	hook;			/* around the consumer or its input */
	PlanState  *consumer;
	List	   *subplans;
	bool		disabled;
	RowQueue	queue;

	/* Set up for the first batch */
	List	   *subqueries;
	MemoryContext row_memory;
	TupleDesc	row_type;
	ProjectionInfo *copy_columns;	/* only for a scan */
} SubqueryPrefetch;

/* Collects the correlated subqueries that run for every row. */
static bool
find_subplans(Node *node, List **found)
{
	if (node == NULL || IsA(node, CaseExpr) || IsA(node, BoolExpr) ||
		(IsA(node, Aggref) && ((Aggref *) node)->aggfilter != NULL))
		return false;
	if (IsA(node, CoalesceExpr))
		return find_subplans(linitial(((CoalesceExpr *) node)->args), found);
	if (!IsA(node, SubPlan))
		return expression_tree_walker(node, find_subplans, found);
	foreach_ptr(Node, argument, ((SubPlan *) node)->args)
	{
		if (!IsA(argument, Var))
			return false;
	}
	if (((SubPlan *) node)->args != NIL)
		*found = lappend(*found, node);
	return false;
}

static bool
find_aggregated_subplans(Node *node, List **found)
{
	if (node == NULL)
		return false;
	return IsA(node, Aggref) ? find_subplans(node, found) : expression_tree_walker(node, find_aggregated_subplans, found);
}

static List *
wide_columns(PlanState *inner)
{
	List	   *columns = NIL;
	Relation	table;

	if (IsA(inner, LimitState))
		inner = outerPlanState(inner);
	/* fetching a row early would take a predicate lock */
	if (!IsA(inner, IndexScanState) || IsolationIsSerializable())
		return NIL;
	table = ((ScanState *) inner)->ss_currentRelation;
	foreach_node(Var, var, pull_var_clause((Node *) inner->plan->targetlist, 0))
	{
		if (OidIsValid(table->rd_rel->reltoastrelid) && var->varattno > 0 &&
			TupleDescAttr(RelationGetDescr(table), var->varattno - 1)->attlen == -1)
			columns = list_append_unique_int(columns, var->varattno);
	}
	return columns;
}

static void
add_subquery(SubqueryPrefetch *state, SubPlan *plan)
{
	PlanState  *inner = list_nth(state->consumer->state->es_subplanstates, plan->plan_id - 1);
	Subquery   *subquery = palloc(sizeof(Subquery));
	List	   *params = NIL;

	foreach_node(Var, column, plan->args)
	{
		NestLoopParam *param = makeNode(NestLoopParam);

		param->paramno = list_nth_int(plan->parParam, foreach_current_index(column));
		param->paramval = column;
		params = lappend(params, param);
	}
	subquery->lookup = row_lookup_create(inner, params);
	if (subquery->lookup == NULL)
		return;
	subquery->lookup->keys.first_match |= plan->subLinkType == EXISTS_SUBLINK;
	subquery->lookup->keys.first_rows = palloc(MAX_READAHEAD * sizeof(ItemPointerData));
	subquery->wide_columns = wide_columns(inner);
	state->subqueries = lappend(state->subqueries, subquery);
}

/* Copies the columns that the scan's target list reads.  A copy has no system columns. */
static bool
set_up_scan(SubqueryPrefetch *state, ScanState *scan)
{
	TupleDesc	scanned = scan->ss_ScanTupleSlot->tts_tupleDescriptor;
	List	   *targets = NIL;

	for (int i = 1; i <= scanned->natts; i++)
		targets = lappend(targets, makeTargetEntry((Expr *) makeNullConst(INT4OID, -1, InvalidOid), i, NULL, false));
	foreach_node(Var, var, pull_var_clause((Node *) scan->ps.plan->targetlist, 0))
	{
		if (var->varattno <= 0)
			return false;
		list_nth_node(TargetEntry, targets, var->varattno - 1)->expr = (Expr *) var;
	}
	state->row_type = ExecTypeFromTL(targets);
	state->copy_columns = ExecBuildProjectionInfo(targets, scan->ps.ps_ExprContext,
												  MakeTupleTableSlot(state->row_type, &TTSOpsVirtual), NULL, scanned);
	return true;
}

static bool
set_up(SubqueryPrefetch *state)
{
	PlanState  *node = state->hook.node;
	MemoryContext caller = MemoryContextSwitchTo(node->state->es_query_cxt);

	state->row_memory = AllocSetContextCreate(CurrentMemoryContext, "ogel rows", ALLOCSET_DEFAULT_SIZES);
	state->row_type = ExecGetResultType(node);
	if (node != state->consumer || set_up_scan(state, (ScanState *) node))
	{
		foreach_node(SubPlan, plan, state->subplans)
		{
			add_subquery(state, plan);
		}
	}
	MemoryContextSwitchTo(caller);
	return state->subqueries != NIL;
}

static bool
check_scan(SubqueryPrefetch *state)
{
	if (state->subqueries == NIL && !set_up(state))
		return false;
	foreach_ptr(Subquery, subquery, state->subqueries)
	{
		if (!row_lookup_may_run_early(subquery->lookup))
			return false;
	}
	return state->copy_columns != NULL ? scan_may_run_early(state->hook.node) : plan_may_run_early(state->hook.node, true);
}

/* Reads the first match of each row.  Returns for how many rows the values were requested. */
static int
prefetch_values(Subquery *subquery, Snapshot snapshot, int nrows)
{
	KeyLookup  *keys = &subquery->lookup->keys;
	IndexFetchTableData *fetch = table_index_fetch_begin(keys->heap);
	TupleTableSlot *match = table_slot_create(keys->heap, NULL);
	ToastValues values = {0};
	KeyPace		pace = {0};
	int			done;

	for (int n = 0; n < nrows; n++)
	{
		bool		again = false;

		if (!ItemPointerIsValid(&keys->first_rows[n]) ||
			!table_index_fetch_tuple(fetch, &keys->first_rows[n], snapshot, match, &again, NULL))
			continue;
		foreach_int(column, subquery->wide_columns)
		{
			toast_values_add(&values, match, column, n);
		}
	}
	ExecDropSingleTupleTableSlot(match);
	table_index_fetch_end(fetch);
	done = values.count > 0 ? toast_values_request(&values, &pace) : 0;
	return done < values.count ? Max(values.rows[done], 1) : nrows;
}

static void
prefetch_rows(SubqueryPrefetch *state)
{
	RowQueue   *queue = &state->queue;
	int			nrows = queue->count - queue->next;

	foreach_ptr(Subquery, subquery, state->subqueries)
	{
		memset(subquery->lookup->keys.first_rows, 0, nrows * sizeof(ItemPointerData));
		nrows = row_lookup_prefetch(subquery->lookup, queue, nrows);
		if (subquery->wide_columns != NIL)
			nrows = prefetch_values(subquery, state->consumer->state->es_snapshot, nrows);
	}
	queue->prefetched += nrows;

	/*
	 * One lookup that is cached says nothing about the others, or about
	 * TOAST.
	 */
	queue->pace.pause = 0;
}

/* Returns false if the next row should come directly from the node. */
static bool
read_ahead(SubqueryPrefetch *state, PlanState *node)
{
	RowQueue   *queue = &state->queue;
	ProjectionInfo *projection = node->ps_ProjInfo;
	int			size = key_prefetch_begin_batch(&queue->pace);

	if (queue->calls <= FIRST_ROWS || size < 2 || !INTERRUPTS_CAN_BE_PROCESSED())
		return false;
	state->disabled = !queue->checked && !check_scan(state);
	if (state->disabled)
		return false;
	queue->checked = true;
	if (state->copy_columns != NULL)
		node->ps_ProjInfo = state->copy_columns;
	row_queue_fill(queue, &state->hook, state->row_memory, state->row_type, state->hook.wrapped(node), size);
	node->ps_ProjInfo = projection;
	/* The node's own misses do not count. */
	queue->pace.misses = readahead_misses;
	return true;
}

static TupleTableSlot *
take_row(SubqueryPrefetch *state, PlanState *node)
{
	RowQueue   *queue = &state->queue;

	if (queue->next == queue->count && !queue->exhausted && !read_ahead(state, node))
		return state->hook.wrapped(node);
	if (queue->next == queue->count)
		return NULL;
	if (queue->next == queue->prefetched)
		prefetch_rows(state);
	if (state->copy_columns == NULL)
		return queue->rows[queue->next++];
	ResetExprContext(node->ps_ExprContext);
	node->ps_ExprContext->ecxt_scantuple = queue->rows[queue->next++];
	return ExecProject(node->ps_ProjInfo);
}

static TupleTableSlot *
next_row(PlanState *node)
{
	SubqueryPrefetch *state = node_hook_state(node, next_row);
	TupleTableSlot *row;

	if (state->disabled)
		return state->hook.wrapped(node);
	/* Only an aggregate is certain to read all rows before a rescan. */
	if (state->queue.calls++ == 0 && !IsA(state->consumer, AggState))
		RegisterExprContextCallback(state->consumer->ps_ExprContext, row_queue_reset, PointerGetDatum(&state->queue));
	row = take_row(state, node);
	if (TupIsNull(row))
	{
		row_queue_reset(PointerGetDatum(&state->queue));
		/* A cursor can now be fetched backward, or row by row. */
		state->disabled |= !IsA(state->consumer, AggState);
	}
	return row;
}

/* The node whose rows are read ahead, if any */
static PlanState *
row_source(PlanState *node)
{
	switch (nodeTag(node))
	{
		case T_AggState:
		case T_ResultState:
			/* a node has at most one of these wrappers */
			return outerPlanState(node) != NULL && outerPlanState(node)->subPlan == NIL ? outerPlanState(node) : NULL;
		case T_BitmapHeapScanState:
		case T_FunctionScanState:
		case T_IndexOnlyScanState:
		case T_IndexScanState:
		case T_SeqScanState:
		case T_SubqueryScanState:
			return node;
		default:
			return NULL;
	}
}

bool
subquery_prefetch_prepare(PlanState *node)
{
	PlanState  *source = node->subPlan != NIL ? row_source(node) : NULL;
	List	   *subplans = NIL;
	MemoryContext caller;
	SubqueryPrefetch *state;

	if (source == NULL)
		return false;
	caller = MemoryContextSwitchTo(node->state->es_query_cxt);
	(void) (IsA(node, AggState) ? find_aggregated_subplans : find_subplans) ((Node *) node->plan->targetlist, &subplans);
	MemoryContextSwitchTo(caller);
	if (subplans == NIL)
		return false;
	state = node_hook_install(source, next_row, sizeof(SubqueryPrefetch));
	state->consumer = node;
	state->subplans = subplans;
	return true;
}
