/*-------------------------------------------------------------------------
 *
 * plan_prefetch.c
 *	  Attaches prefetching to the nodes of a plan before it first runs.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/parallel.h"
#include "bitmap_prefetch.h"
#include "executor/executor.h"
#include "guc.h"
#include "index_prefetch.h"
#include "nestloop_prefetch.h"
#include "nodes/nodeFuncs.h"
#include "parallel_scan.h"
#include "plan_prefetch.h"
#include "relation_fill.h"
#include "subquery_prefetch.h"
#include "toast_prefetch.h"
#include "utils/rel.h"

static ExecutorRun_hook_type next_executor_run = NULL;

static void prepare_node(PlanState *node, bool runs_to_end);

/* Will the node read all rows of its outer or only input? */
static bool
drains_input(PlanState *node, bool runs_to_end)
{
	switch (nodeTag(node))
	{
		case T_HashState:
		case T_SortState:
			return true;
		case T_AggState:
			return runs_to_end || ((AggState *) node)->aggstrategy == AGG_PLAIN ||
				((AggState *) node)->aggstrategy == AGG_HASHED;
		case T_HashJoinState:
		case T_AppendState:
		case T_GatherMergeState:
		case T_GatherState:
		case T_GroupState:
		case T_IncrementalSortState:
		case T_LockRowsState:
		case T_MergeAppendState:
		case T_ModifyTableState:
		case T_NestLoopState:
		case T_ProjectSetState:
		case T_ResultState:
		case T_SubqueryScanState:
		case T_UniqueState:
			return runs_to_end;
		default:
			return false;
	}
}

typedef struct Parent
{
	PlanState  *node;
	bool		drains_input;
} Parent;

static bool
prepare_child(PlanState *child, void *context)
{
	Parent	   *parent = context;
	bool		has_subplans = parent->node->initPlan != NIL || parent->node->subPlan != NIL;

	/* several nodes can share a subplan, so prepare_plan() visits those */
	if (!has_subplans || !list_member_ptr(parent->node->state->es_subplanstates, child))
		prepare_node(child, parent->drains_input && child != innerPlanState(parent->node));
	return false;
}

/* A join with more lookups than the inner relation has pages will probably read most of them. */
static void
expect_lookups(PlanState *join, Relation relation)
{
	/* The estimate is for one process, of three by default. */
	double		lookups = outerPlan(join->plan)->plan_rows * (IsParallelWorker() ? 3 : 1);

	if (relation->rd_rel->relpages > 0 && lookups >= relation->rd_rel->relpages)
		relation_fill_expect_scan(relation->rd_locator.relNumber);
}

static void
prepare_join(PlanState *join, bool runs_to_end)
{
	PlanState  *inner = innerPlanState(join);

	nestloop_prefetch_prepare((NestLoopState *) join, runs_to_end);
	if (runs_to_end && IsA(inner, IndexScanState))
	{
		expect_lookups(join, ((IndexScanState *) inner)->iss_RelationDesc);
		expect_lookups(join, ((ScanState *) inner)->ss_currentRelation);
	}
}

static void
prepare_node(PlanState *node, bool runs_to_end)
{
	if (IsA(node, IndexScanState))
		index_prefetch_prepare(((IndexScanState *) node)->iss_RelationDesc);
	else if (IsA(node, IndexOnlyScanState))
		index_prefetch_prepare(((IndexOnlyScanState *) node)->ioss_RelationDesc);
	else if (IsA(node, BitmapIndexScanState))
		index_prefetch_prepare(((BitmapIndexScanState *) node)->biss_RelationDesc);
	else if (IsA(node, SeqScanState) && runs_to_end)
	{
		relation_fill_expect_scan(((ScanState *) node)->ss_currentRelation->rd_locator.relNumber);
		parallel_scan_prepare((ScanState *) node);
	}
	else
	{
		Parent		parent = {node, drains_input(node, runs_to_end)};

		/* children first: a join wraps the wrapper of its outer node */
		(void) planstate_tree_walker(node, prepare_child, &parent);
		if (IsA(node, BitmapHeapScanState))
			bitmap_prefetch_prepare((BitmapHeapScanState *) node);
		else if (IsA(node, NestLoopState))
			prepare_join(node, runs_to_end);
		else if (IsA(node, AggState) && drains_input(node, false) && !subquery_prefetch_prepare(node))
			toast_prefetch_prepare(outerPlanState(node), (AggState *) node);
	}
	if (runs_to_end && !IsA(node, AggState))
		(void) subquery_prefetch_prepare(node);
}

static void
prepare_plan(QueryDesc *query, ScanDirection direction, uint64 count)
{
	if (ogel_readahead == 0 || query->already_executed || ScanDirectionIsNoMovement(direction))
		return;
	prepare_node(query->planstate, count == 0);
	if (count == 0 && query->operation == CMD_SELECT && ScanDirectionIsForward(direction))
		toast_prefetch_prepare(query->planstate, NULL);
	foreach_ptr(PlanState, subplan, query->estate->es_subplanstates)
	{
		if (subplan != NULL)
			prepare_node(subplan, false);
	}
}

#if PG_VERSION_NUM >= 180000
static void
executor_run(QueryDesc *query, ScanDirection direction, uint64 count)
{
	prepare_plan(query, direction, count);
	next_executor_run(query, direction, count);
}
#else
static void
executor_run(QueryDesc *query, ScanDirection direction, uint64 count, bool execute_once)
{
	prepare_plan(query, direction, count);
	next_executor_run(query, direction, count, execute_once);
}
#endif

void
plan_prefetch_install(void)
{
	next_executor_run = ExecutorRun_hook ? ExecutorRun_hook : standard_ExecutorRun;
	ExecutorRun_hook = executor_run;
}
