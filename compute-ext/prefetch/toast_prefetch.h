/*-------------------------------------------------------------------------
 *
 * toast_prefetch.h
 *	  Prefetching for the TOAST values of rows that are returned or aggregated.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_TOAST_PREFETCH_H
#define OGEL_TOAST_PREFETCH_H

#include "nodes/execnodes.h"

/* The aggregate, or the statement's receiver if that is NULL, must read all rows of the node. */
extern void toast_prefetch_prepare(PlanState *node, AggState *aggregate);

#endif							/* OGEL_TOAST_PREFETCH_H */
