/*-------------------------------------------------------------------------
 *
 * row_lookup.h
 *	  The B-tree lookup that an inner plan performs for each outer row.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_ROW_LOOKUP_H
#define OGEL_ROW_LOOKUP_H

#include "row_queue.h"

typedef struct RowLookup
{
	List	   *params;			/* NestLoopParams: the inner plan's input */
	IndexRuntimeKeyInfo *runtime_keys;
	int			nruntime_keys;
	ExprContext *key_context;
	TupleTableSlot **rows;		/* of the current batch */
	KeyLookup	keys;
} RowLookup;

extern RowLookup *row_lookup_create(PlanState *inner, List *params);
extern bool row_lookup_may_run_early(RowLookup *state);
extern int	row_lookup_prefetch(RowLookup *state, RowQueue * queue, int nrows);

#endif							/* OGEL_ROW_LOOKUP_H */
