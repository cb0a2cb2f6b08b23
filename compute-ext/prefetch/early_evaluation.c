/*-------------------------------------------------------------------------
 *
 * early_evaluation.c
 *	  Which expressions and plans may run before the executor needs them.
 *
 * Prefetching for a nested loop produces outer rows early, including rows that
 * the statement may never reach.  That must not be observable: no side effect,
 * no error that depends on the data, and no value that depends on the time of
 * evaluation.  Everything that is not listed here counts as observable.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/skey.h"
#include "access/transam.h"
#include "catalog/pg_am.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "early_evaluation.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

typedef struct Rules
{
	EState	   *estate;
	bool		allow_arithmetic;	/* the caller catches data exceptions */
	bool		allow_filters;	/* the next row may take arbitrarily long */
	PlanState  *unprojected;	/* its target list does not run early */
} Rules;

static bool
is_immutable_builtin(Oid function)
{
	return function < FirstGenbkiObjectId && func_volatile(function) == PROVOLATILE_IMMUTABLE;
}

/* Is the function free of side effects and of errors that depend on its arguments? */
bool
function_is_harmless(Oid function)
{
	switch (function)
	{
		case F_NUMERIC_CMP:
		case F_NUMERIC_EQ:
		case F_NUMERIC_NE:
		case F_NUMERIC_LT:
		case F_NUMERIC_LE:
		case F_NUMERIC_GT:
		case F_NUMERIC_GE:
		case F_ENUM_CMP:
		case F_ENUM_EQ:
		case F_ENUM_NE:
		case F_NOW:
			return true;
		default:
			return is_immutable_builtin(function) && get_func_leakproof(function);
	}
}

static bool
is_number(Oid type)
{
	return type == INT2OID || type == INT4OID || type == INT8OID ||
		type == FLOAT4OID || type == FLOAT8OID || type == NUMERICOID;
}

/* Functions from numbers to a number hold no resource when they raise an error. */
static bool
is_arithmetic(Oid function)
{
	Oid		   *types;
	int			ntypes;
	bool		numbers = is_number(get_func_signature(function, &types, &ntypes));

	for (int i = 0; i < ntypes; i++)
		numbers &= is_number(types[i]);
	pfree(types);
	return numbers && is_immutable_builtin(function);
}

static bool
is_forbidden_function(Oid function, void *context)
{
	return !function_is_harmless(function) &&
		!(((Rules *) context)->allow_arithmetic && is_arithmetic(function));
}

static bool
is_observable(Node *node, void *context)
{
	if (node == NULL)
		return false;
	switch (nodeTag(node))
	{
		case T_Param:
			/* reading the parameter would run its InitPlan */
			return ((Param *) node)->paramkind == PARAM_EXEC &&
				((Rules *) context)->estate->es_param_exec_vals[((Param *) node)->paramid].execPlan != NULL;
		case T_FuncExpr:
		case T_OpExpr:
		case T_DistinctExpr:
		case T_ScalarArrayOpExpr:
			if (check_functions_in_node(node, is_forbidden_function, context))
				return true;
			break;
		case T_List:
		case T_TargetEntry:
		case T_Var:
		case T_Const:
		case T_BoolExpr:
		case T_BooleanTest:
		case T_NullTest:
		case T_CoalesceExpr:
		case T_RelabelType:
			break;
		default:
			return true;
	}
	return expression_tree_walker(node, is_observable, context);
}

/*
 * The caller must catch the errors of arithmetic, such as an integer overflow.
 * With exit_on_error, an error ends the session and cannot be caught.
 */
bool
key_may_run_early(Expr *key, EState *estate)
{
	Rules		rules = {.estate = estate,.allow_arithmetic = !ExitOnAnyError};

	return !is_observable((Node *) key, &rules);
}

static bool
is_safe(List *expressions, Rules *rules)
{
	return !is_observable((Node *) expressions, rules);
}

/*
 * A B-tree key limits the scanned range only if all earlier columns have an
 * equality condition.  Otherwise it is a filter, which can reject the entire
 * rest of the index.  The keys are sorted by column.
 */
static bool
has_filtering_key(ScanKey keys, int nkeys)
{
	AttrNumber	equal_columns = 0;

	for (int i = 0; i < nkeys; i++)
	{
		if (keys[i].sk_attno > equal_columns + 1)
			return true;
		if (keys[i].sk_strategy == BTEqualStrategyNumber || (keys[i].sk_flags & SK_SEARCHNULL))
			equal_columns = keys[i].sk_attno;
	}
	return false;
}

/* A B-tree scan that has started has computed its keys, and only compares them. */
static bool
is_safe_index_scan(Relation index, List *conditions, ScanKey keys, int nkeys, bool started, Rules *rules)
{
	ListCell   *cell;

	if (index->rd_rel->relam != BTREE_AM_OID || (!rules->allow_filters && has_filtering_key(keys, nkeys)))
		return false;
	if (!started)
		return is_safe(conditions, rules);
	foreach(cell, conditions)
		if (check_functions_in_node(lfirst(cell), is_forbidden_function, rules))
		return false;
	return true;
}

static bool is_safe_plan(PlanState *node, bool started, Rules *rules);

static bool
is_safe_join(PlanState *node, bool started, Rules *rules)
{
	Join	   *join = (Join *) node->plan;

	if (!is_safe(join->joinqual, rules) || (!rules->allow_filters && join->jointype != JOIN_LEFT))
		return false;
	if (IsA(join, NestLoop))
		return is_safe_plan(outerPlanState(node), started, rules) &&
			is_safe_plan(innerPlanState(node), false, rules);
	/* the hash table is complete */
	return started && is_safe(((HashJoin *) join)->hashclauses, rules) &&
		is_safe_plan(outerPlanState(node), started, rules);
}

/*
 * started: the node has returned a row, and is not rescanned while rows are
 * read ahead.  A node that consumes all its input first is then safe whatever
 * that input is.
 */
static bool
is_safe_plan(PlanState *node, bool started, Rules *rules)
{
	Plan	   *plan = node->plan;

	check_stack_depth();
	if ((!started && plan->initPlan != NIL) || (!rules->allow_filters && plan->qual != NIL) ||
		!is_safe(plan->qual, rules) || (node != rules->unprojected && !is_safe(plan->targetlist, rules)))
		return false;
	switch (nodeTag(plan))
	{
		case T_SeqScan:
			return ((ScanState *) node)->ss_currentRelation->rd_rel->relkind != RELKIND_SEQUENCE;
		case T_IndexScan:
			return is_safe_index_scan(((IndexScanState *) node)->iss_RelationDesc,
									  ((IndexScan *) plan)->indexqual,
									  ((IndexScanState *) node)->iss_ScanKeys,
									  ((IndexScanState *) node)->iss_NumScanKeys, started, rules);
		case T_IndexOnlyScan:
			return is_safe_index_scan(((IndexOnlyScanState *) node)->ioss_RelationDesc,
									  ((IndexOnlyScan *) plan)->indexqual,
									  ((IndexOnlyScanState *) node)->ioss_ScanKeys,
									  ((IndexOnlyScanState *) node)->ioss_NumScanKeys, started, rules);
		case T_BitmapHeapScan:
			return started && is_safe(((BitmapHeapScan *) plan)->bitmapqualorig, rules);
		case T_ValuesScan:
			return is_safe(((ValuesScan *) plan)->values_lists, rules);
		case T_FunctionScan:
		case T_Sort:
			return started;
		case T_Agg:
			return started && ((Agg *) plan)->aggstrategy == AGG_HASHED && ((AggState *) node)->numaggs == 0;
		case T_Limit:
			return started && ((Limit *) plan)->limitOption == LIMIT_OPTION_COUNT &&
				is_safe_plan(outerPlanState(node), started, rules);
		case T_Memoize:
			return is_safe(((Memoize *) plan)->param_exprs, rules) &&
				is_safe_plan(outerPlanState(node), false, rules);
		case T_SubqueryScan:
			return is_safe_plan(((SubqueryScanState *) node)->subplan, started, rules);
		case T_NestLoop:
		case T_HashJoin:
			return is_safe_join(node, started, rules);
		default:
			return false;
	}
}

/*
 * May further rows be read from a node that has just returned one?  Unless the
 * statement will read them all, a filter could scan a whole table for a row
 * that is never needed.
 */
bool
plan_may_run_early(PlanState *node, bool runs_to_end)
{
	Rules		rules = {.estate = node->state,.allow_filters = runs_to_end};

	return is_safe_plan(node, true, &rules);
}

/* The same for a scan that runs to its end, and whose projection the caller defers. */
bool
scan_may_run_early(PlanState *node)
{
	Rules		rules = {.estate = node->state,.allow_filters = true,.unprojected = node};

	return is_safe_plan(node, true, &rules);
}
