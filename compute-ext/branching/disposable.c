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
 * A session with ogel.replay runs recorded statements, with their triggers, that
 * no user has asked to run again.  It may only run code that is known to stay
 * within the server.  That excludes all foreign data wrappers.
 *
 * An isolated compute fills a masked project.  It may define foreign servers,
 * but must not read them: a materialized view could fetch the source's rows.
 *
 * libs/api/src/copies.rs has the settings that turn off background workers.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <ctype.h>

#include "access/transam.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_class.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "disposable.h"
#include "executor/executor.h"
#include "fmgr.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

static bool is_disposable = false;
static bool is_isolated = false;
static bool is_replay = false;

/* The libraries whose functions open no connections, and write no files of their own */
static const char *const self_contained_libraries[] = {
	"_int", "amcheck", "autoinc", "bloom", "btree_gin", "btree_gist", "citext", "cube", "dict_int", "dict_xsyn",
	"earthdistance", "fuzzystrmatch", "hstore", "hypopg", "insert_username", "isn", "lo", "ltree", "moddatetime",
	"ogel", "pg_buffercache", "pg_cron", "pg_freespacemap", "pg_prewarm", "pg_stat_statements", "pg_trgm",
	"pg_visibility", "pgaudit", "pgcrypto", "pgrowlocks", "pgstattuple", "plpgsql", "postgis", "postgis_sfcgal",
	"postgis_topology", "seg", "sslinfo", "tablefunc", "tcn", "tsm_system_rows", "tsm_system_time", "unaccent",
	"uuid-ossp", "vector",
};

/* Only the supervisor acts on this setting. */
static bool redact_credentials = false;

static ProcessUtility_hook_type next_utility_hook = NULL;
static ExecutorCheckPerms_hook_type next_permissions_hook = NULL;
static object_access_hook_type next_access_hook = NULL;
static needs_fmgr_hook_type next_needs_hook = NULL;
static fmgr_hook_type next_fmgr_hook = NULL;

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
		case T_CopyStmt:
			if (is_replay && ((CopyStmt *) pstmt->utilityStmt)->filename != NULL)
				refuse("COPY with a file or a program");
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

/* The name of a C function's library, without directory, version and suffix.  NULL for other functions. */
static char *
library_of(Oid function)
{
	HeapTuple	tuple = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));
	Datum		path;
	bool		is_null;
	char	   *name;

	if (!HeapTupleIsValid(tuple))
		return NULL;
	path = SysCacheGetAttr(PROCOID, tuple, Anum_pg_proc_probin, &is_null);
	name = is_null ? NULL : TextDatumGetCString(path);
	ReleaseSysCache(tuple);
	if (name == NULL)
		return NULL;
	if (last_dir_separator(name) != NULL)
		name = last_dir_separator(name) + 1;
	for (char *end = name; *end != '\0'; end++)
	{
		if (*end == '.' || (*end == '-' && isdigit((unsigned char) end[1])))
			return pnstrdup(name, end - name);
	}
	return name;
}

/* dblink sends arbitrary statements, so reads cannot be told from writes. */
static bool
is_dblink_function(Oid function)
{
	char	   *library = library_of(function);

	return library != NULL && strstr(library, "dblink") != NULL;
}

static bool
has_trusted_language(Oid function)
{
	Oid			language = GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function));
	HeapTuple	tuple = SearchSysCache1(LANGOID, ObjectIdGetDatum(language));
	bool		is_trusted;

	if (!HeapTupleIsValid(tuple))
		return false;
	is_trusted = language == INTERNALlanguageId || ((Form_pg_language) GETSTRUCT(tuple))->lanpltrusted;
	ReleaseSysCache(tuple);
	return is_trusted;
}

/* The handlers of foreign data wrappers and of DO blocks are C functions too. */
static bool
is_refused_in_replay(Oid function)
{
	char	   *library;

	if (!is_replay || function < FirstNormalObjectId)
		return false;
	library = library_of(function);
	if (library == NULL)
		return !has_trusted_language(function);
	for (int i = 0; i < lengthof(self_contained_libraries); i++)
	{
		if (strcmp(library, self_contained_libraries[i]) == 0)
			return false;
	}
	return true;
}

static bool
needs_hook(Oid function)
{
	return is_refused_in_replay(function) || (next_needs_hook != NULL && next_needs_hook(function));
}

/* Unlike the object access hook, this one also sees triggers and handlers. */
static void
function_called(FmgrHookEventType event, FmgrInfo *function, Datum *arg)
{
	if (event == FHET_START && is_refused_in_replay(function->fn_oid))
		refuse(psprintf("the function %s()", get_func_name(function->fn_oid)));
	if (next_fmgr_hook)
		next_fmgr_hook(event, function, arg);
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
	if (access == OAT_FUNCTION_EXECUTE && is_replay && objectId == F_LO_EXPORT)
		refuse("the function lo_export()");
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
	DefineCustomBoolVariable("ogel.replay",
							 "Refuses code that could reach other systems, in a session of a disposable compute.",
							 NULL,
							 &is_replay, false, PGC_BACKEND, 0, NULL, NULL, NULL);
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
		next_needs_hook = needs_fmgr_hook;
		needs_fmgr_hook = needs_hook;
		next_fmgr_hook = fmgr_hook;
		fmgr_hook = function_called;
	}
	next_permissions_hook = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_permissions;
	next_access_hook = object_access_hook;
	object_access_hook = object_access;
}
