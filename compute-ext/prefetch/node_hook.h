/*-------------------------------------------------------------------------
 *
 * node_hook.h
 *	  Wrappers around the function that returns a plan node's next row.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_NODE_HOOK_H
#define OGEL_NODE_HOOK_H

#include "lib/ilist.h"
#include "nodes/execnodes.h"

/* The first field of a wrapper's state */
typedef struct NodeHook
{
	dlist_node	link;
	PlanState  *node;
	ExecProcNodeMtd wrapper;
	ExecProcNodeMtd wrapped;
	MemoryContextCallback on_free;
} NodeHook;

/* For a node that has not run yet.  Returns zeroed state of the given size. */
extern void *node_hook_install(PlanState *node, ExecProcNodeMtd wrapper, Size size);
extern void node_hook_keep_in_leader(NodeHook *hook);
extern void *node_hook_state(PlanState *node, ExecProcNodeMtd wrapper);

#endif							/* OGEL_NODE_HOOK_H */
