/*-------------------------------------------------------------------------
 *
 * node_hook.c
 *	  Wrappers around the function that returns a plan node's next row.
 *
 * A PlanState has no field for an extension, so a wrapper finds its state in a
 * list of this process.  The state is freed with the executor's memory, also
 * after an error.  Instrumentation stays outside the wrapper: EXPLAIN counts
 * the rows that the wrapper returns.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/parallel.h"
#include "executor/executor.h"
#include "node_hook.h"

typedef struct Restorer
{
	NodeHook	hook;
	NodeHook   *lost;
} Restorer;

/* Most recently used first */
static dlist_head hooks = DLIST_STATIC_INIT(hooks);

static void
unlink_hook(void *arg)
{
	dlist_delete(&((NodeHook *) arg)->link);
}

void *
node_hook_install(PlanState *node, ExecProcNodeMtd wrapper, Size size)
{
	NodeHook   *hook = MemoryContextAllocZero(node->state->es_query_cxt, size);

	hook->node = node;
	hook->wrapper = wrapper;
	hook->wrapped = node->ExecProcNodeReal;
	hook->on_free.func = unlink_hook;
	hook->on_free.arg = hook;
	MemoryContextRegisterResetCallback(node->state->es_query_cxt, &hook->on_free);
	dlist_push_head(&hooks, &hook->link);
	ExecSetExecProcNode(node, wrapper);
	return hook;
}

void *
node_hook_state(PlanState *node, ExecProcNodeMtd wrapper)
{
	dlist_iter	iter;

	dlist_foreach(iter, &hooks)
	{
		NodeHook   *hook = dlist_container(NodeHook, link, iter.cur);

		if (hook->node == node && hook->wrapper == wrapper)
		{
			dlist_move_head(&hooks, &hook->link);
			return hook;
		}
	}
	elog(ERROR, "plan node %d has no prefetch state", node->plan->plan_node_id);
}

static TupleTableSlot *
restore_hook(PlanState *node)
{
	Restorer   *state = node_hook_state(node, restore_hook);
	NodeHook   *lost = state->lost;

	if (lost->node->ExecProcNodeReal != lost->wrapper)
	{
		lost->wrapped = lost->node->ExecProcNodeReal;
		ExecSetExecProcNode(lost->node, lost->wrapper);
	}
	ExecSetExecProcNode(node, state->hook.wrapped);
	return state->hook.wrapped(node);
}

/*
 * A parallel hash join replaces its function when the leader starts the
 * workers.  The first row of the join's input restores the hook, which must be
 * the only one of its node.
 */
void
node_hook_keep_in_leader(NodeHook *hook)
{
	PlanState  *input = hook->node;

	while (IsA(input, HashJoinState) && input->plan->parallel_aware)
		input = outerPlanState(input);
	if (input != hook->node && !IsParallelWorker())
		((Restorer *) node_hook_install(input, restore_hook, sizeof(Restorer)))->lost = hook;
}
