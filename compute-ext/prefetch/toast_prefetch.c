/*-------------------------------------------------------------------------
 *
 * toast_prefetch.c
 *	  Prefetching for the TOAST values of rows that are returned or aggregated.
 *
 * While the consumer of a node's rows misses pages, a wrapper reads rows ahead,
 * and passes their TOAST pointers to key_prefetch.c.  early_evaluation.c decides
 * where that is safe.  The wrapper removes itself when it is of no use, so other
 * scans pay only for their first rows.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/detoast.h"
#include "access/table.h"
#include "access/toast_internals.h"
#include "early_evaluation.h"
#include "executor/executor.h"
#include "guc.h"
#include "optimizer/optimizer.h"
#include "readahead.h"
#include "row_queue.h"
#include "toast_prefetch.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"

/* By the planner's estimate */
#define MIN_ROWS	4

/* The wrapper is removed after this many rows without a miss. */
#define IDLE_ROWS	256

typedef struct ToastPrefetch
{
	NodeHook	hook;
	AggState   *aggregate;
	RowQueue	queue;
	int			idle_rows;

	/* Set up for the first batch */
	MemoryContext row_memory;
	Bitmapset  *columns;		/* as from pull_varattnos(), if there is an
								 * aggregate */
}			ToastPrefetch;

/* Values in one TOAST table */
typedef struct Values
{
	Oid			table;
	int			count;
	Oid			ids[MAX_READAHEAD];
	int			rows[MAX_READAHEAD];	/* positions in the queue */
}			Values;

static void
collect_values(ToastPrefetch * state, int position, Values * values)
{
	TupleTableSlot *row = state->queue.rows[position];

	for (int i = 0; i < row->tts_nvalid && values->count < MAX_READAHEAD; i++)
	{
		struct varatt_external pointer;

		if (row->tts_isnull[i] || TupleDescAttr(row->tts_tupleDescriptor, i)->attlen != -1 ||
			!VARATT_IS_EXTERNAL_ONDISK(DatumGetPointer(row->tts_values[i])) ||
			(state->aggregate != NULL && !bms_is_member(i + 1 - FirstLowInvalidHeapAttributeNumber, state->columns)))
			continue;
		VARATT_EXTERNAL_GET_POINTER(pointer, DatumGetPointer(row->tts_values[i]));
		if (values->count > 0 && pointer.va_toastrelid != values->table)
			continue;
		values->table = pointer.va_toastrelid;
		values->ids[values->count] = pointer.va_valueid;
		values->rows[values->count++] = position;
	}
}

/* Values that were stored one after the other are left to sequential readahead. */
static bool
are_scattered(const Values * values)
{
	for (int i = 1; i < values->count; i++)
		if (values->ids[i] - values->ids[i - 1] > 2)
			return true;
	return false;
}

static bool
load_key(void *arg, int n, ScanKey columns)
{
	columns[0].sk_argument = ObjectIdGetDatum(((Values *) arg)->ids[n]);
	return true;
}

/* Returns for how many values the pages were requested. */
static int
request_values(Values * values, KeyPace *pace)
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

static void
prefetch_rows(ToastPrefetch * state)
{
	RowQueue   *queue = &state->queue;
	Values		values = {0};
	int			done;

	while (queue->prefetched < queue->count && values.count < MAX_READAHEAD)
		collect_values(state, queue->prefetched++, &values);
	if (!are_scattered(&values))
	{
		/* The rows in between need not be copied. */
		queue->pace.pause = IDLE_ROWS / 2;
		return;
	}
	done = request_values(&values, &queue->pace);
	if (done < values.count)
		queue->prefetched = Max(values.rows[done], queue->next + 1);
}

static void
set_up(ToastPrefetch * state)
{
	MemoryContext caller = MemoryContextSwitchTo(state->hook.node->state->es_query_cxt);

	state->row_memory = AllocSetContextCreate(CurrentMemoryContext, "ogel rows", ALLOCSET_DEFAULT_SIZES);
	if (state->aggregate != NULL)
	{
		Plan	   *plan = state->aggregate->ss.ps.plan;

		pull_varattnos((Node *) list_make2(plan->targetlist, plan->qual), OUTER_VAR, &state->columns);
	}
	MemoryContextSwitchTo(caller);
}

/* Returns the node's next row, which may also begin a new queue. */
static TupleTableSlot *
read_ahead(ToastPrefetch * state, PlanState *node)
{
	RowQueue   *queue = &state->queue;
	bool		missed = queue->calls++ > 0 && queue->pace.misses != readahead_misses;
	int			size = key_prefetch_begin_batch(&queue->pace);
	TupleTableSlot *row = queue->exhausted ? NULL : state->hook.wrapped(node);

	state->idle_rows = missed ? 0 : state->idle_rows + 1;
	if (TupIsNull(row))
	{
		row_queue_reset(PointerGetDatum(queue));
		/* A cursor can be rewound, and then fetched row by row. */
		if (state->aggregate == NULL)
			ExecSetExecProcNode(node, state->hook.wrapped);
	}
	else if (state->idle_rows > IDLE_ROWS || (missed && size > 1 && !plan_may_run_early(node, true)))
		ExecSetExecProcNode(node, state->hook.wrapped);
	else if (missed && size > 1)
	{
		if (state->row_memory == NULL)
			set_up(state);
		row_queue_fill(queue, &state->hook, state->row_memory, row, size);
	}
	/* The node's own misses do not count. */
	queue->pace.misses = readahead_misses;
	return row;
}

/* The consumer reads all rows, so the queue is empty at any rescan. */
static TupleTableSlot *
next_row(PlanState *node)
{
	ToastPrefetch *state = node_hook_state(node, next_row);
	RowQueue   *queue = &state->queue;

	if (queue->next == queue->count)
	{
		TupleTableSlot *row = read_ahead(state, node);

		if (queue->next == queue->count)
			return row;
	}
	if (queue->next == queue->prefetched)
		prefetch_rows(state);
	return queue->rows[queue->next++];
}

void
toast_prefetch_prepare(PlanState *node, AggState *aggregate)
{
	ToastPrefetch *state;

	if (node->plan->plan_rows < MIN_ROWS)
		return;
	state = node_hook_install(node, next_row, sizeof(ToastPrefetch));
	state->aggregate = aggregate;
}
