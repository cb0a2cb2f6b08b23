/*-------------------------------------------------------------------------
 *
 * read_after.c
 *	  Sessions of a replica wait for a position in the WAL (hazard H75): the
 *	  setting ogel.read_after, and the function ogel.wait_for().
 *
 * PostgreSQL has no hook in front of a transaction's first snapshot, which
 * parse analysis, Bind and the fast path take before any executor runs.  So the
 * wait is part of setting the value: SET takes no snapshot, replay never goes
 * back, and whatever the session does afterwards is late enough.
 *
 * On a writer nothing waits: it has all that was written.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <limits.h>

#include "access/xact.h"
#include "access/xlog.h"
#include "executor/executor.h"
#include "fmgr.h"
#include "guc.h"
#include "miscadmin.h"
#include "read_after.h"
#include "read_after_proxy.h"
#include "read_after_replay.h"
#include "storage/proc.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/pg_lsn.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

int			read_after_timeout = 10000;

static char *read_after_text = NULL;
static ExecutorStart_hook_type next_start_hook = NULL;

/* The transaction that has waited after it had taken its only snapshot. */
static LocalTransactionId waited_too_late = InvalidLocalTransactionId;

PG_FUNCTION_INFO_V1(ogel_wait_for);

static void
refuse_old_snapshot(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_ACTIVE_SQL_TRANSACTION),
			 errmsg("cannot wait for WAL replay after the transaction has taken its snapshot"),
			 errdetail("With REPEATABLE READ, the transaction would not see the replayed changes."),
			 errhint("Wait before the transaction begins, or run SET ogel.read_after before its first query.")));
}

static void
executor_start(QueryDesc *query, int flags)
{
	if (waited_too_late != InvalidLocalTransactionId && waited_too_late == MyProc->vxid.lxid)
		refuse_old_snapshot();
	if (next_start_hook)
		next_start_hook(query, flags);
	else
		standard_ExecutorStart(query, flags);
}

/* Whether the client's statement is one call of this function with plain values. */
static bool
is_lone_call(const QueryDesc *query, Oid function)
{
	const Plan *plan = query->plannedstmt->planTree;
	const Expr *call;

	if (query->sourceText != debug_query_string || !IsA(plan, Result) || plan->lefttree != NULL ||
		list_length(plan->targetlist) != 1)
		return false;
	call = linitial_node(TargetEntry, plan->targetlist)->expr;
	if (!IsA(call, FuncExpr) || ((const FuncExpr *) call)->funcid != function)
		return false;
	foreach_ptr(Expr, argument, ((const FuncExpr *) call)->args)
	{
		const Expr *value = IsA(argument, CoerceViaIO) ? ((const CoerceViaIO *) argument)->arg : argument;

		if (!IsA(value, Const) && !IsA(value, Param))
			return false;
	}
	return true;
}

/* Whether no cursor, large object or transaction has registered a snapshot. */
static bool
has_only_snapshot(const QueryDesc *query)
{
	const SnapshotData *snapshot = query->snapshot;

	/* once for the query, once for its executor */
	return snapshot != NULL && snapshot->regd_count == 2 &&
		snapshot->ph_node.prev_or_parent == NULL && snapshot->ph_node.first_child == NULL;
}

/*
 * Replay does not remove rows that a snapshot could see: it waits, here for a
 * session that waits for replay.  A statement that only calls the function
 * reads nothing with its snapshot any more, so that need not be protected.
 */
static void
let_replay_pass(Oid function)
{
	const QueryDesc *query = ActivePortal == NULL ? NULL : ActivePortal->queryDesc;

	InvalidateCatalogSnapshot();
	if (OidIsValid(function) && query != NULL && is_lone_call(query, function) && has_only_snapshot(query))
		MyProc->xmin = InvalidTransactionId;
}

/* `function`: the one that SQL may have called for this. */
static void
read_after(XLogRecPtr lsn, long timeout_ms, Oid function)
{
	if (FirstSnapshotSet && IsolationUsesXactSnapshot())
	{
		if (IsTransactionBlock())
			refuse_old_snapshot();
		/* Mostly the transaction ends with this statement. */
		waited_too_late = MyProc->vxid.lxid;
	}
	let_replay_pass(function);
	if (!replay_wait(lsn, timeout_ms))
		replay_is_late("the requested LSN", lsn, timeout_ms,
					   "Try again, increase ogel.read_after_timeout, or read from the primary. An LSN from another branch may never be reached.");
	/* The transaction has begun before those tables and functions were there. */
	if (IsTransactionState())
		AcceptInvalidationMessages();
}

static bool
check_read_after(char **newval, void **extra, GucSource source)
{
	bool		failed = false;
	XLogRecPtr	lsn;

	if (**newval == '\0')
		return true;
	lsn = pg_lsn_in_internal(*newval, &failed);
	if (failed)
	{
		GUC_check_errdetail("An LSN has the form \"0/16B3740\".");
		GUC_check_errhint("Run SELECT pg_current_wal_lsn() on the primary to get an LSN.");
		return false;
	}
	/* Workers get the values of a leader that has waited. */
	if (ogel_remote && ogel_follows && MyBackendType == B_BACKEND && source >= PGC_S_GLOBAL && source != PGC_S_TEST)
		read_after(lsn, read_after_timeout, F_SET_CONFIG);
	return true;
}

static long
milliseconds_of(const Interval *interval)
{
	double		days = (double) interval->month * DAYS_PER_MONTH + interval->day;
	double		ms = days * SECS_PER_DAY * 1000 + interval->time / 1000.0;

	if (ms < 0)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("the timeout must not be negative"),
				 errhint("Specify an interval such as '1s', or omit it to use ogel.read_after_timeout.")));
	return (long) Min(ms, (double) INT_MAX);
}

/* ogel.wait_for(lsn, timeout): returns the position that the server has. */
Datum
ogel_wait_for(PG_FUNCTION_ARGS)
{
	long		timeout_ms = PG_ARGISNULL(1) ? read_after_timeout : milliseconds_of(PG_GETARG_INTERVAL_P(1));

	if (PG_ARGISNULL(0))
		PG_RETURN_NULL();
	if (!RecoveryInProgress())
		PG_RETURN_LSN(GetXLogInsertRecPtr());
	if (!ogel_remote || !ogel_follows)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("this standby is not an OgelBase replica"),
				 errhint("Compare pg_last_wal_replay_lsn() with the position instead.")));
	read_after(PG_GETARG_LSN(0), timeout_ms, fcinfo->flinfo->fn_oid);
	PG_RETURN_LSN(replay_position());
}

void
read_after_define(void)
{
	DefineCustomStringVariable("ogel.read_after",
							   "Position in the WAL that a replica must have replayed before this session reads.",
							   "SET waits until that position has been replayed.",
							   &read_after_text, "", PGC_USERSET,
							   GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_DISALLOW_IN_AUTO_FILE,
							   check_read_after, NULL, NULL);
	DefineCustomIntVariable("ogel.read_after_timeout",
							"Maximum time to wait for a replica to replay the WAL that a session must see.",
							"0 raises an error instead of waiting.",
							&read_after_timeout, 10000, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS, NULL, NULL, NULL);
	read_after_proxy_define();
}

void
read_after_install(void)
{
	if (!ogel_follows)
		return;
	next_start_hook = ExecutorStart_hook;
	ExecutorStart_hook = executor_start;
}
