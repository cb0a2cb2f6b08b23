/*-------------------------------------------------------------------------
 *
 * toast_values.h
 *	  A batch of TOAST values whose pages are requested together.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_TOAST_VALUES_H
#define OGEL_TOAST_VALUES_H

#include "executor/tuptable.h"
#include "guc.h"
#include "key_prefetch.h"

/* Values in one TOAST table */
typedef struct ToastValues
{
	Oid			table;
	int			count;
	Oid			ids[MAX_READAHEAD];
	int			rows[MAX_READAHEAD];	/* the caller's position of each */
} ToastValues;

extern void toast_values_add(ToastValues *values, TupleTableSlot *row, AttrNumber column, int position);
extern int	toast_values_request(ToastValues *values, KeyPace *pace);

#endif							/* OGEL_TOAST_VALUES_H */
