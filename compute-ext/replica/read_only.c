/*-------------------------------------------------------------------------
 *
 * read_only.c
 *	  Makes a compute on a temporary branch read-only for its clients.
 *
 * Static replicas and point-in-time queries run on a branch that is deleted
 * with the compute, so a commit there would be acknowledged and then lost.
 *
 * Every transaction of a client is therefore read-only, and PostgreSQL refuses
 * its writes.  A request for a read-write transaction succeeds without effect,
 * because some drivers begin every transaction with one.  Unlike PostgreSQL, we
 * let such a transaction define temporary tables.
 *
 * C code can write without PostgreSQL's check, so each commit checks again
 * which tables the transaction has changed.
 *
 * Drivers choose a primary by in_hot_standby or pg_is_in_recovery(), so both
 * are true for clients.  They see a standby whose replay is paused.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/catalog.h"
#include "catalog/namespace.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_class.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "guc.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/planner.h"
#include "read_only.h"
#include "storage/ipc.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc_tables.h"
#include "utils/lsyscache.h"
#include "utils/pgstat_internal.h"
#include "utils/rel.h"
#include "utils/syscache.h"

bool		ogel_read_only = false;

static ProcessUtility_hook_type next_utility_hook = NULL;
static ExecutorStart_hook_type next_start_hook = NULL;
static object_access_hook_type next_access_hook = NULL;
static planner_hook_type next_planner_hook = NULL;
static GucBoolCheckHook next_transaction_check = NULL;

/* The supervisor sets passwords and removes credentials. */
static bool
is_client(void)
{
	return MyProcPort != NULL && !supervisor_session;
}

static bool
check_default(bool *value, void **extra, GucSource source)
{
	*value |= is_client();
	return true;
}

static bool
check_transaction(bool *value, void **extra, GucSource source)
{
	*value |= is_client();
	return next_transaction_check(value, extra, source);
}

static const char *
show_standby(void)
{
	return is_client() ? "on" : "off";
}

/* A table that does not exist counts as temporary, for the sake of IF EXISTS. */
static bool
is_temporary(const RangeVar *name)
{
	Oid			relation;

	if (name == NULL)
		return false;
	relation = RangeVarGetRelid(name, NoLock, true);
	return !OidIsValid(relation) || get_rel_persistence(relation) == RELPERSISTENCE_TEMP;
}

static bool
will_be_temporary(const RangeVar *name)
{
	return name->relpersistence == RELPERSISTENCE_TEMP ||
		(name->schemaname != NULL && strcmp(name->schemaname, "pg_temp") == 0);
}

static bool
drops_only_temporary(const DropStmt *drop)
{
	if (drop->removeType != OBJECT_TABLE && drop->removeType != OBJECT_VIEW &&
		drop->removeType != OBJECT_INDEX && drop->removeType != OBJECT_SEQUENCE)
		return false;
	foreach_node(List, name, drop->objects)
	{
		if (!is_temporary(makeRangeVarFromNameList(name)))
			return false;
	}
	return true;
}

static bool
changes_only_temporary(Node *statement)
{
	switch (nodeTag(statement))
	{
		case T_CreateStmt:
			return will_be_temporary(castNode(CreateStmt, statement)->relation);
		case T_CreateTableAsStmt:
			return will_be_temporary(castNode(CreateTableAsStmt, statement)->into->rel);
		case T_CreateSeqStmt:
			return will_be_temporary(castNode(CreateSeqStmt, statement)->sequence);
		case T_ViewStmt:
			return will_be_temporary(castNode(ViewStmt, statement)->view);
		case T_IndexStmt:
			return is_temporary(castNode(IndexStmt, statement)->relation);
		case T_AlterTableStmt:
			return is_temporary(castNode(AlterTableStmt, statement)->relation);
		case T_AlterSeqStmt:
			return is_temporary(castNode(AlterSeqStmt, statement)->sequence);
		case T_RenameStmt:
			return is_temporary(castNode(RenameStmt, statement)->relation);
		case T_DropStmt:
			return drops_only_temporary(castNode(DropStmt, statement));
		case T_TruncateStmt:
			foreach_node(RangeVar, name, castNode(TruncateStmt, statement)->relations)
			{
				if (!is_temporary(name))
					return false;
			}
			return true;
		case T_ClusterStmt:
			return is_temporary(castNode(ClusterStmt, statement)->relation);
		case T_ReindexStmt:
			return is_temporary(castNode(ReindexStmt, statement)->relation);
		case T_VacuumStmt:
			foreach_node(VacuumRelation, table, castNode(VacuumStmt, statement)->rels)
			{
				if (!is_temporary(table->relation))
					return false;
			}
			return castNode(VacuumStmt, statement)->rels != NIL;
		default:
			return false;
	}
}

/* What PostgreSQL permits in a read-only transaction, but not on a standby */
static bool
needs_primary(Node *statement)
{
	TransactionStmtKind kind;

	switch (nodeTag(statement))
	{
		case T_ClusterStmt:
		case T_ReindexStmt:
		case T_VacuumStmt:
		case T_ListenStmt:
		case T_NotifyStmt:
			return true;
		case T_TransactionStmt:
			kind = castNode(TransactionStmt, statement)->kind;
			return kind == TRANS_STMT_PREPARE || kind == TRANS_STMT_COMMIT_PREPARED ||
				kind == TRANS_STMT_ROLLBACK_PREPARED;
		default:
			return false;
	}
}

/*
 * A permitted statement passes PostgreSQL's check as read-write.  The other
 * hooks make the transaction read-only again before the statement runs a query
 * or a function.
 */
static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	if (is_client())
	{
		XactReadOnly = true;
		/* Only a permitted statement gets as far as its subcommands. */
		if (context == PROCESS_UTILITY_SUBCOMMAND || changes_only_temporary(pstmt->utilityStmt))
			XactReadOnly = false;
		else if (needs_primary(pstmt->utilityStmt))
			PreventCommandIfReadOnly(CreateCommandName(pstmt->utilityStmt));
	}
	PG_TRY();
	{
		next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	}
	PG_FINALLY();
	{
		XactReadOnly |= is_client();
	}
	PG_END_TRY();
}

static void
executor_start(QueryDesc *query, int flags)
{
	XactReadOnly |= is_client();
	next_start_hook(query, flags);
}

/* PostgreSQL does not check the table that EXPLAIN ANALYZE CREATE TABLE AS creates. */
static void
check_new_relation(Oid oid)
{
	Relation	relation = RelationIdGetRelation(oid);
	bool		is_permanent = relation->rd_rel->relpersistence != RELPERSISTENCE_TEMP;

	RelationClose(relation);
	if (is_permanent)
		PreventCommandIfReadOnly("CREATE");
}

/* PostgreSQL permits these in a read-only transaction. */
static void
check_function(Oid function)
{
	if (function == F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_TEXT_BOOL ||
		function == F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_BYTEA_BOOL)
		PreventCommandIfReadOnly("pg_logical_emit_message()");
	if (function == F_PG_NOTIFY)
		PreventCommandIfReadOnly("NOTIFY");
}

/*
 * The definitions of temporary objects are in the catalogs, and a backend
 * removes them when it exits.  A table that no longer exists was dropped, which
 * has changed the catalogs too.
 */
static bool
may_change(Oid table)
{
	if (IsCatalogRelationOid(table))
		return (MyXactFlags & XACT_FLAGS_ACCESSEDTEMPNAMESPACE) != 0 || proc_exit_inprogress;
	return !SearchSysCacheExists1(RELOID, ObjectIdGetDatum(table)) ||
		get_rel_persistence(table) == RELPERSISTENCE_TEMP;
}

/*
 * The statistics count every change of a row, whichever code makes it.  WAL
 * would not identify a write, because reads prune pages.
 */
static void
check_commit(XactEvent event, void *arg)
{
	if (event != XACT_EVENT_PRE_COMMIT || !is_client() || !TransactionIdIsValid(GetTopTransactionIdIfAny()))
		return;
	for (PgStat_TableXactStatus *changed = pgstat_get_xact_stack_level(1)->first; changed; changed = changed->next)
	{
		if (!may_change(changed->parent->id))
			ereport(ERROR,
					(errcode(ERRCODE_READ_ONLY_SQL_TRANSACTION),
					 errmsg("cannot change table \"%s\" in a read-only transaction",
							get_rel_name(changed->parent->id))));
	}
}

static void
object_access(ObjectAccessType access, Oid classId, Oid objectId, int subId, void *arg)
{
	if (is_client())
	{
		XactReadOnly = true;
		if (access == OAT_POST_CREATE && classId == RelationRelationId && subId == 0 &&
			!((ObjectAccessPostCreate *) arg)->is_internal)
			check_new_relation(objectId);
		if (access == OAT_FUNCTION_EXECUTE)
			check_function(objectId);
	}
	if (next_access_hook)
		next_access_hook(access, classId, objectId, subId, arg);
}

static Const *
text_constant(const char *value)
{
	return makeConst(TEXTOID, -1, DEFAULT_COLLATION_OID, -1, CStringGetTextDatum(value), false, false);
}

/* Turns each call of a function that reports recovery into a constant expression. */
static bool
report_recovery(Node *node, void *context)
{
	FuncExpr   *call;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, report_recovery, context, 0);
	call = IsA(node, FuncExpr) ? (FuncExpr *) node : NULL;
	if (call != NULL && (call->funcid == F_PG_IS_IN_RECOVERY || call->funcid == F_PG_IS_WAL_REPLAY_PAUSED))
	{
		call->funcid = F_BOOLEQ;
		call->args = list_make2(makeBoolConst(true, false), makeBoolConst(true, false));
	}
	else if (call != NULL && call->funcid == F_PG_GET_WAL_REPLAY_PAUSE_STATE)
	{
		call->funcid = F_TEXTCAT;
		call->args = list_make2(text_constant("paused"), text_constant(""));
	}
	return expression_tree_walker(node, report_recovery, context);
}

static PlannedStmt *
plan(Query *query, const char *query_string, int options, ParamListInfo params)
{
	if (is_client())
		(void) report_recovery((Node *) query, NULL);
	return next_planner_hook(query, query_string, options, params);
}

static struct config_bool *
setting(const char *name)
{
	return (struct config_bool *) find_option(name, false, false, ERROR);
}

void
read_only_define(void)
{
	DefineCustomBoolVariable("ogel.read_only",
							 "Refuses all writes of clients, except to temporary tables.",
							 NULL,
							 &ogel_read_only, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
}

void
read_only_install(void)
{
	/* A hot standby is stricter. */
	if (!ogel_read_only || ogel_follows)
		return;
	setting("default_transaction_read_only")->check_hook = check_default;
	next_transaction_check = setting("transaction_read_only")->check_hook;
	setting("transaction_read_only")->check_hook = check_transaction;
	setting("in_hot_standby")->show_hook = show_standby;
	SetConfigOption("track_counts", "on", PGC_POSTMASTER, PGC_S_OVERRIDE);
	setting("track_counts")->check_hook = check_default;
	RegisterXactCallback(check_commit, NULL);

	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
	next_start_hook = ExecutorStart_hook ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = executor_start;
	next_planner_hook = planner_hook ? planner_hook : standard_planner;
	planner_hook = plan;
	next_access_hook = object_access_hook;
	object_access_hook = object_access;
}
