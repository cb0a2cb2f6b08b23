/*-------------------------------------------------------------------------
 *
 * early_evaluation.h
 *	  Which expressions and plans may run before the executor needs them.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_EARLY_EVALUATION_H
#define OGEL_EARLY_EVALUATION_H

#include "nodes/execnodes.h"

extern bool function_is_harmless(Oid function);
extern bool key_may_run_early(Expr *key, EState *estate);
extern bool plan_may_run_early(PlanState *node, bool runs_to_end);
extern bool scan_may_run_early(PlanState *node);

#endif							/* OGEL_EARLY_EVALUATION_H */
