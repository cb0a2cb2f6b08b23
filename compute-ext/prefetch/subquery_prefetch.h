/*-------------------------------------------------------------------------
 *
 * subquery_prefetch.h
 *	  Prefetching for correlated subqueries that look up each row in a B-tree.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SUBQUERY_PREFETCH_H
#define OGEL_SUBQUERY_PREFETCH_H

#include "nodes/execnodes.h"

/* The node must read its entire input.  Returns whether it has such subqueries. */
extern bool subquery_prefetch_prepare(PlanState *node);

#endif							/* OGEL_SUBQUERY_PREFETCH_H */
