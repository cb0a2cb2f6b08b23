/*-------------------------------------------------------------------------
 *
 * owner_row_security.c
 *	  Lets a project owner read and write all rows with row_security = off.
 *
 * Owners obey row-level security, and a project has no superuser that could
 * dump it.  pg_dump and our tools set row_security = off, with which PostgreSQL
 * raises an error instead of applying a policy.  For a project owner that is a
 * member of the owner of the table or of the database, the statement succeeds
 * instead, without the policy.  So does the initial copy of logical replication,
 * whose stream contains all rows anyway.
 *
 * The refresh of a materialized view and the worker of a subscription do not pass
 * through parse analysis.  They ignore FORCE ROW LEVEL SECURITY instead, as
 * foreign keys do, which exempts only the owner of a table.
 *
 * pg_cron's policies never apply to owners.  It records the jobs of all roles as
 * the owner of the extension, and expects that to be a superuser.
 *
 * The rewriter adds no policy to a table that is checked as a superuser, so such
 * tables are marked that way after parse analysis.  The mark is removed before
 * planning.  Privileges and user mappings are therefore still the caller's.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid_d.h"
#include "catalog/pg_database.h"
#include "commands/copy.h"
#include "executor/executor.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/planner.h"
#include "owner_cron.h"
#include "owner_roles.h"
#include "owner_row_security.h"
#include "parser/analyze.h"
#include "parser/parse_relation.h"
#include "replication/logicalworker.h"
#include "replication/walsender.h"
#include "storage/proc.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/plancache.h"
#include "utils/rel.h"
#include "utils/rls.h"
#include "utils/syscache.h"

static post_parse_analyze_hook_type next_analyze_hook = NULL;
static planner_hook_type next_planner_hook = NULL;
static ExecutorCheckPerms_hook_type next_permissions_hook = NULL;
static ProcessUtility_hook_type next_utility_hook = NULL;
static needs_fmgr_hook_type next_needs_fmgr_hook = NULL;

/* Every table that this backend has marked.  A cached statement can keep its mark indefinitely. */
static List *marked_tables = NIL;

static int	planner_depth = 0;

/* The caller of an owner's SECURITY DEFINER function does not get the exemption. */
static bool
asks_for_all_rows(void)
{
	return (!row_security || am_db_walsender) && GetUserId() == GetOuterUserId();
}

/* A function that the planner inlines would keep its marks, so it is either not inlined or not marked. */
static bool
prevents_inlining(Oid function)
{
	return (planner_depth > 0 && asks_for_all_rows() && get_func_retset(function) && is_project_owner(GetUserId())) ||
		(next_needs_fmgr_hook != NULL && next_needs_fmgr_hook(function));
}

/* Keeps ordinary statements cheap. */
static bool
may_need_exemption(void)
{
	return IsTransactionState() && (asks_for_all_rows() || (planner_depth == 0 && owner_cron_is_enabled()));
}

static bool
needs_exemption(Oid table)
{
	Oid			user = GetUserId();
	Oid			owner;

	if (check_enable_rls(table, InvalidOid, true) != RLS_ENABLED || !is_project_owner(user))
		return false;
	owner = GetSysCacheOid1(RELOID, Anum_pg_class_relowner, ObjectIdGetDatum(table));
	if (owner_cron_is_enabled() && superuser_arg(owner) && strcmp(get_namespace_name(get_rel_namespace(table)), "cron") == 0)
		return true;
	return asks_for_all_rows() &&
		(is_member_of_role(user, owner) ||
		 is_member_of_role(user, GetSysCacheOid1(DATABASEOID, Anum_pg_database_datdba, ObjectIdGetDatum(MyDatabaseId))));
}

/*
 * The tables of a superuser's view are checked as that role too.  A mark therefore includes security_barrier, which
 * PostgreSQL neither reads nor stores for the entry of a table.
 */
static void
mark(RangeTblEntry *entry, RTEPermissionInfo *table)
{
	if (!OidIsValid(table->checkAsUser) && needs_exemption(table->relid))
	{
		MemoryContext previous = MemoryContextSwitchTo(TopMemoryContext);

		marked_tables = list_append_unique_oid(marked_tables, table->relid);
		MemoryContextSwitchTo(previous);
		table->checkAsUser = BOOTSTRAP_SUPERUSERID;
		entry->security_barrier = true;
	}
}

static void
unmark(RangeTblEntry *entry, RTEPermissionInfo *table)
{
	if (entry->security_barrier)
	{
		table->checkAsUser = InvalidOid;
		entry->security_barrier = false;
	}
}

static bool
set_marks(Node *node, bool *marks)
{
	if (node == NULL || !IsA(node, Query))
		return expression_tree_walker(node, set_marks, marks);
	foreach_node(RangeTblEntry, entry, ((Query *) node)->rtable)
	{
		RTEPermissionInfo *table;

		if (entry->rtekind != RTE_RELATION || entry->perminfoindex == 0)
			continue;
		table = getRTEPermissionInfo(((Query *) node)->rteperminfos, entry);
		if (*marks)
			mark(entry, table);
		else
			unmark(entry, table);
	}
	return query_tree_walker((Query *) node, set_marks, marks, 0);
}

/* A view that is defined in this state stores the marks, but the relation cache overwrites them. */
static void
analyzed(ParseState *state, Query *query, JumbleState *jumble)
{
	bool		marks = true;

	if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
	if (may_need_exemption())
		set_marks((Node *) (query->commandType == CMD_UTILITY ? UtilityContainsQuery(query->utilityStmt) : query), &marks);
}

static PlannedStmt *
plan(Query *query, const char *query_string, int options, ParamListInfo params)
{
	PlannedStmt *result;
	bool		marks = false;

	if (marked_tables != NIL)
		set_marks((Node *) query, &marks);
	planner_depth++;
	PG_TRY();
	{
		result = next_planner_hook(query, query_string, options, params);
	}
	PG_FINALLY();
	{
		planner_depth--;
	}
	PG_END_TRY();
	return result;
}

/*
 * PostgreSQL replans a statement when the current user changes, but not when only the caller of a SECURITY DEFINER
 * function does.  A cached plan can therefore outlive its exemption, and must then raise the rewriter's error.
 */
static bool
check_permissions(List *range_table, List *tables, bool report)
{
	foreach_node(RTEPermissionInfo, table, tables)
	{
		if (!row_security && report && !OidIsValid(table->checkAsUser) &&
			list_member_oid(marked_tables, table->relid) && !needs_exemption(table->relid))
			(void) check_enable_rls(table->relid, InvalidOid, false);
	}
	return next_permissions_hook == NULL || next_permissions_hook(range_table, tables, report);
}

/* Turns COPY table TO into COPY (query) TO, which passes through parse analysis. */
static void
copy_by_query(CopyStmt *copy, Oid table)
{
	Relation	relation = table_open(table, NoLock);
	TupleDesc	columns = RelationGetDescr(relation);
	SelectStmt *select = makeNode(SelectStmt);
	RangeVar   *from = makeRangeVar(get_namespace_name(RelationGetNamespace(relation)), get_rel_name(table), -1);

	foreach_int(number, CopyGetAttnums(columns, relation, copy->attlist))
	{
		ColumnRef  *column = makeNode(ColumnRef);
		ResTarget  *target = makeNode(ResTarget);

		column->fields = list_make1(makeString(pstrdup(NameStr(TupleDescAttr(columns, number - 1)->attname))));
		column->location = target->location = -1;
		target->val = (Node *) column;
		select->targetList = lappend(select->targetList, target);
	}
	table_close(relation, NoLock);
	from->inh = false;
	select->fromClause = list_make1(from);
	copy->query = (Node *) select;
	copy->relation = NULL;
	copy->attlist = NIL;
}

/* COPY table FROM STDIN, which PostgreSQL refuses for a table with row-level security */
static uint64
copy_from_client(CopyStmt *copy, Oid table, const char *query_string)
{
	Relation	relation = table_open(table, NoLock);
	ParseState *state = make_parsestate(NULL);
	CopyFromState from;
	uint64		rows;

	PreventCommandIfParallelMode("COPY FROM");
	state->p_sourcetext = query_string;
	addRangeTableEntryForRelation(state, relation, RowExclusiveLock, NULL, false, false)->p_perminfo->requiredPerms = ACL_INSERT;
	ExecCheckPermissions(state->p_rtable, state->p_rteperminfos, true);
	from = BeginCopyFrom(state, relation, NULL, NULL, false, NULL, copy->attlist, copy->options);
	rows = CopyFrom(from);
	EndCopyFrom(from);
	free_parsestate(state);
	table_close(relation, NoLock);
	CommandCounterIncrement();
	return rows;
}

/* Locks the table of a COPY from or to the client, and returns it if it needs the exemption. */
static Oid
exempt_table_of(Node *statement)
{
	CopyStmt   *copy = (CopyStmt *) statement;
	Oid			table;

	if (!IsA(statement, CopyStmt) || copy->relation == NULL || copy->filename != NULL || copy->whereClause != NULL ||
		!may_need_exemption() || !is_project_owner(GetUserId()) || (copy->is_from && XactReadOnly))
		return InvalidOid;
	table = RangeVarGetRelid(copy->relation, copy->is_from ? RowExclusiveLock : AccessShareLock, true);
	if (!needs_exemption(table) || (!copy->is_from && get_rel_relkind(table) != RELKIND_RELATION))
		return InvalidOid;
	return table;
}

/* Does the statement fill a project owner's materialized view, for a caller that acts as that owner? */
static bool
fills_exempt_view(Node *statement)
{
	Oid			owner = GetUserId();

	if (row_security)
		return false;
	if (IsA(statement, RefreshMatViewStmt))
	{
		Oid			view = RangeVarGetRelid(((RefreshMatViewStmt *) statement)->relation, NoLock, true);

		owner = GetSysCacheOid1(RELOID, Anum_pg_class_relowner, ObjectIdGetDatum(view));
	}
	else if (!IsA(statement, CreateTableAsStmt) || ((CreateTableAsStmt *) statement)->objtype != OBJECT_MATVIEW)
		return false;
	return asks_for_all_rows() && is_project_owner(owner) && has_privs_of_role(GetUserId(), owner);
}

/* Returns the previous security context. */
static int
ignore_forced_row_security(void)
{
	Oid			user;
	int			context;

	GetUserIdAndSecContext(&user, &context);
	SetUserIdAndSecContext(user, context | SECURITY_NOFORCE_RLS);
	return context;
}

/*
 * The first commit of a subscription's worker is that of its login.  No hook runs between the start of a later
 * transaction and the worker's check, so the exemption lasts for the life of the process.  A server with assertions
 * does not allow that.
 */
static void
exempt_subscription(XactEvent event, void *arg)
{
#ifndef USE_ASSERT_CHECKING
	static bool is_decided = false;

	if (event != XACT_EVENT_PRE_COMMIT || is_decided || !IsLogicalWorker() || !OidIsValid(MyProc->roleId))
		return;
	is_decided = true;
	if (is_project_owner(MyProc->roleId))
		(void) ignore_forced_row_security();
#endif
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	Oid			table = exempt_table_of(pstmt->utilityStmt);

	if (OidIsValid(table))
	{
		CopyStmt   *copy;

		pstmt = copyObject(pstmt);
		copy = (CopyStmt *) pstmt->utilityStmt;
		if (copy->is_from)
		{
			uint64		rows = copy_from_client(copy, table, query_string);

			if (qc != NULL)
				SetQueryCompletion(qc, CMDTAG_COPY, rows);
			return;
		}
		copy_by_query(copy, table);
	}
	else if (fills_exempt_view(pstmt->utilityStmt))
	{
		Oid			user = GetUserId();
		int			previous = ignore_forced_row_security();

		PG_TRY();
		{
			next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
		}
		PG_FINALLY();
		{
			SetUserIdAndSecContext(user, previous);

			/*
			 * The functions of the view have cached plans without the
			 * policies.
			 */
			ResetPlanCache();
		}
		PG_END_TRY();
		return;
	}
	next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
}

void
owner_row_security_install(void)
{
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = analyzed;
	next_planner_hook = planner_hook ? planner_hook : standard_planner;
	planner_hook = plan;
	next_permissions_hook = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_permissions;
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
	next_needs_fmgr_hook = needs_fmgr_hook;
	needs_fmgr_hook = prevents_inlining;
	RegisterXactCallback(exempt_subscription, NULL);
}
