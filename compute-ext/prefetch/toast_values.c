/*-------------------------------------------------------------------------
 *
 * toast_values.c
 *	  A batch of TOAST values whose pages are requested together.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/detoast.h"
#include "access/table.h"
#include "access/toast_internals.h"
#include "toast_values.h"
#include "utils/fmgroids.h"

/* Ignores values that are inline, or that do not fit the batch. */
void
toast_values_add(ToastValues *values, TupleTableSlot *row, AttrNumber column, int position)
{
	struct varatt_external pointer;
	bool		isnull;
	Datum		value = slot_getattr(row, column, &isnull);

	if (values->count == MAX_READAHEAD || isnull || TupleDescAttr(row->tts_tupleDescriptor, column - 1)->attlen != -1 ||
		!VARATT_IS_EXTERNAL_ONDISK(DatumGetPointer(value)))
		return;
	VARATT_EXTERNAL_GET_POINTER(pointer, DatumGetPointer(value));
	if (values->count > 0 && pointer.va_toastrelid != values->table)
		return;
	values->table = pointer.va_toastrelid;
	values->ids[values->count] = pointer.va_valueid;
	values->rows[values->count++] = position;
}

static bool
load_key(void *arg, int n, ScanKey columns)
{
	columns[0].sk_argument = ObjectIdGetDatum(((ToastValues *) arg)->ids[n]);
	return true;
}

/* Returns for how many values the pages were requested. */
int
toast_values_request(ToastValues *values, KeyPace *pace)
{
	Relation	table = try_table_open(values->table, AccessShareLock);
	Relation   *indexes;
	int			nindexes;
	int			valid;
	int			done = values->count;
	ScanKeyData key;
	KeyLookup	lookup;

	/* A function can return pointers into a table that it has dropped. */
	if (table == NULL)
		return done;
	valid = toast_open_indexes(table, AccessShareLock, &indexes, &nindexes);
	ScanKeyInit(&key, 1, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(InvalidOid));
	if (key_prefetch_init(&lookup, indexes[valid], &key, 1))
	{
		lookup.heap = table;
		lookup.load = load_key;
		lookup.arg = values;
		done = key_prefetch_run(&lookup, pace, values->count);
	}
	toast_close_indexes(indexes, nindexes, AccessShareLock);
	table_close(table, AccessShareLock);
	return done;
}
