/*-------------------------------------------------------------------------
 *
 * disposable.c
 *	  A disposable compute does not change other systems.
 *
 * Its data is a temporary copy of a branch, so a session may turn
 * default_transaction_read_only off.  But the copy's subscriptions and foreign
 * servers refer to real systems: DROP SUBSCRIPTION would drop the slot that the
 * branch uses.  Foreign tables can still be read.
 *
 * An isolated compute fills a masked project.  It may define foreign servers,
 * but must not read them: a materialized view could fetch the source's rows.
 *
 * libs/api/src/copies.rs has the settings that turn off background workers.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/transam.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_class.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_proc.h"
#include "disposable.h"
#include "executor/executor.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

static bool is_disposable = false;
static bool is_isolated = false;

/* Only the supervisor acts on this setting. */
static bool redact_credentials = false;

static ProcessUtility_hook_type next_utility_hook = NULL;
static ExecutorCheckPerms_hook_type next_permissions_hook = NULL;
static object_access_hook_type next_access_hook = NULL;

static void
refuse(const char *operation)
{
	if (!is_disposable)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("cannot execute %s while a masked project is filled", operation),
				 errdetail("The operation could fetch values that are not masked.")));
	ereport(ERROR,
			(errcode(ERRCODE_READ_ONLY_SQL_TRANSACTION),
			 errmsg("cannot execute %s on a temporary copy of a branch", operation),
			 errdetail("The operation could change another system."),
			 errhint("Connect to the branch itself, or create a new branch.")));
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	switch (nodeTag(pstmt->utilityStmt))
	{
		case T_CreateSubscriptionStmt:
		case T_AlterSubscriptionStmt:
		case T_DropSubscriptionStmt:
		case T_CreateForeignServerStmt:
		case T_AlterForeignServerStmt:
		case T_CreateUserMappingStmt:
		case T_AlterUserMappingStmt:
			refuse(CreateCommandName(pstmt->utilityStmt));
			break;
		default:
			break;
	}
	next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
}

static void
check_access(Oid relation)
{
	if (get_rel_relkind(relation) == RELKIND_FOREIGN_TABLE)
		refuse(is_disposable ? "a write to a foreign table" : "a query on a foreign table");
}

/* False for ONLY. */
static bool
reads_children(List *range_table, RTEPermissionInfo *permission)
{
	foreach_node(RangeTblEntry, entry, range_table)
	{
		if (entry->relid == permission->relid && entry->inh)
			return true;
	}
	return false;
}

/* Also called for COPY.  The list does not contain partitions. */
static bool
check_permissions(List *range_table, List *permissions, bool report)
{
	foreach_node(RTEPermissionInfo, permission, permissions)
	{
		bool		writes = (permission->requiredPerms & (ACL_INSERT | ACL_UPDATE | ACL_DELETE)) != 0;

		if (is_disposable ? writes : reads_children(range_table, permission))
		{
			List	   *relations = find_all_inheritors(permission->relid, AccessShareLock, NULL);

			foreach_oid(relation, relations)
				check_access(relation);
		}
		else if (is_isolated)
			check_access(permission->relid);
	}
	return next_permissions_hook == NULL || next_permissions_hook(range_table, permissions, report);
}

/* dblink sends arbitrary statements, so reads cannot be told from writes. */
static bool
is_dblink_function(Oid function)
{
	HeapTuple	tuple = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));
	Datum		library;
	bool		is_null;
	bool		result;

	if (!HeapTupleIsValid(tuple))
		return false;
	library = SysCacheGetAttr(PROCOID, tuple, Anum_pg_proc_probin, &is_null);
	result = !is_null && strstr(TextDatumGetCString(library), "dblink") != NULL;
	ReleaseSysCache(tuple);
	return result;
}

static void
object_access(ObjectAccessType access, Oid classId, Oid objectId, int subId, void *arg)
{
	if (next_access_hook)
		next_access_hook(access, classId, objectId, subId, arg);
	if (access == OAT_TRUNCATE)
		check_access(objectId);
	if (access == OAT_FUNCTION_EXECUTE && objectId >= FirstNormalObjectId && is_dblink_function(objectId))
		refuse("a dblink function");
}

void
disposable_define(void)
{
	DefineCustomBoolVariable("ogel.disposable",
							 "Refuses statements that could change other systems.",
							 NULL,
							 &is_disposable, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomBoolVariable("ogel.isolated",
							 "Refuses dblink and foreign tables while a masked project is filled.",
							 NULL,
							 &is_isolated, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomBoolVariable("ogel.redact_credentials",
							 "Removes credentials for other systems when a disposable compute starts.",
							 NULL,
							 &redact_credentials, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
}

void
disposable_install(void)
{
	if (!is_disposable && !is_isolated)
		return;
	if (is_disposable)
	{
		next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
		ProcessUtility_hook = process_utility;
	}
	next_permissions_hook = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_permissions;
	next_access_hook = object_access_hook;
	object_access_hook = object_access;
}
