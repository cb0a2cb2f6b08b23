/*-------------------------------------------------------------------------
 *
 * owner_grants.c
 *	  Extensions and statistics functions that project owners may use.
 *
 * The extensions in owner_extensions.txt, pg_cron and pgaudit are marked as
 * trusted.  That would admit every role that owns a database, so this file limits
 * them to project owners.  It also grants what their scripts withhold.
 *
 * The functions that reset statistics have their privileges in each database.
 * They are granted when an owner first calls one, which covers databases of any
 * age and from any template.
 *
 * All grants are recorded as initial privileges, so dumps do not contain them.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/binary_upgrade.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_authid_d.h"
#include "catalog/pg_extension_d.h"
#include "catalog/pg_proc_d.h"
#include "commands/extension.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "owner_cron.h"
#include "owner_grants.h"
#include "owner_roles.h"
#include "parser/analyze.h"
#include "storage/lmgr.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"

/* The Makefile defines OWNER_EXTENSIONS. */
#define LIMITED_EXTENSIONS " " OWNER_EXTENSIONS " pg_cron pgaudit "

#define IS_MEMBER(catalog, extensions) \
	"EXISTS (SELECT FROM pg_depend JOIN pg_extension e ON e.oid = refobjid" \
	" WHERE (classid, objid, deptype) = ('" catalog "'::regclass, o.oid, 'e') AND extname IN (" extensions "))"

/* An owner can add only its own objects to an extension, and cannot write functions in C. */
#define MISSING_FUNCTION_GRANTS(condition) \
	"SELECT format('GRANT EXECUTE ON FUNCTION %s TO " OWNERS_ROLE "', oid::regprocedure) FROM pg_proc o" \
	" WHERE prolang IN (12, 13) AND NOT has_function_privilege('" OWNERS_ROLE "', oid, 'EXECUTE') AND (" condition ")"

/* cron.alter_job() runs SQL as the extension's owner, with the caller's search_path. */
#define OWNED_CRON "(SELECT 'pg_cron'::name FROM pg_roles r WHERE r.oid = extowner AND NOT rolsuper)"

static const char *const statistics_grants =
MISSING_FUNCTION_GRANTS("oid < 16384 AND proname ^@ 'pg_stat_reset' OR " IS_MEMBER("pg_proc", "'pg_stat_statements'"));

static const char *const extension_grants =
MISSING_FUNCTION_GRANTS("oid >= 16384 AND " IS_MEMBER("pg_proc", "'amcheck', 'pg_stat_statements', " OWNED_CRON))
" UNION ALL SELECT format('GRANT USAGE ON FOREIGN DATA WRAPPER %I TO " OWNERS_ROLE "', fdwname)"
" FROM pg_foreign_data_wrapper o WHERE fdwacl IS NULL AND " IS_MEMBER("pg_foreign_data_wrapper", "'dblink', 'postgres_fdw'");

static ProcessUtility_hook_type next_utility_hook = NULL;
static object_access_hook_type next_access_hook = NULL;
static post_parse_analyze_hook_type next_analyze_hook = NULL;

static void
execute_grants(const char *query)
{
	SPITupleTable *grants;

	if (SPI_execute(query, false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not list the missing privileges of owners");
	grants = SPI_tuptable;
	for (uint64 i = 0; i < grants->numvals; i++)
		if (SPI_execute(SPI_getvalue(grants->vals[i], grants->tupdesc, 1), false, 0) != SPI_OK_UTILITY)
			elog(ERROR, "could not grant a privilege to owners");
}

/* Runs the statements that the query returns.  After an error, the abort restores the user and the settings. */
static void
grant_as_superuser(const char *query)
{
	int			level = NewGUCNestLevel();
	Oid			user;
	int			context;

	GetUserIdAndSecContext(&user, &context);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, context | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	RestrictSearchPath();
	(void) set_config_option("event_triggers", "off", PGC_SUSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	SPI_connect();
	binary_upgrade_record_init_privs = true;
	PG_TRY();
	{
		execute_grants(query);
	}
	PG_FINALLY();
	{
		binary_upgrade_record_init_privs = false;
	}
	PG_END_TRY();
	SPI_finish();
	AtEOXact_GUC(false, level);
	SetUserIdAndSecContext(user, context);
}

static bool
calls_denied_reset(Node *node, void *context)
{
	if (node != NULL && IsA(node, FuncExpr))
	{
		Oid			function = ((FuncExpr *) node)->funcid;
		char	   *name = get_func_name(function);

		if (name != NULL && (strstr(name, "pg_stat_reset") == name || strcmp(name, "pg_stat_statements_reset") == 0))
			return object_aclcheck(ProcedureRelationId, function, GetUserId(), ACL_EXECUTE) != ACLCHECK_OK;
	}
	return expression_tree_walker(node, calls_denied_reset, context);
}

/* Only the outer level of a SELECT is searched, which keeps other statements cheap. */
static void
analyzed(ParseState *state, Query *query, JumbleState *jumble)
{
	if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
	if (query->commandType != CMD_SELECT || XactReadOnly || IsInParallelMode() || !ActiveSnapshotSet() ||
		!(calls_denied_reset((Node *) query->targetList, NULL) ||
		  (query->rtable != NIL && calls_denied_reset((Node *) linitial_node(RangeTblEntry, query->rtable)->functions, NULL))) ||
		!is_project_owner(GetUserId()))
		return;
	/* Concurrent grants would fail. */
	LockDatabaseObject(ProcedureRelationId, InvalidOid, 0, ExclusiveLock);
	PushActiveSnapshot(GetTransactionSnapshot());
	grant_as_superuser(statistics_grants);
	PopActiveSnapshot();
}

/* Runs before the script, also for each extension that CASCADE creates. */
static void
object_accessed(ObjectAccessType access, Oid catalog, Oid object, int part, void *argument)
{
	char	   *name;

	if (next_access_hook)
		next_access_hook(access, catalog, object, part, argument);
	if (access != OAT_POST_CREATE || catalog != ExtensionRelationId || superuser())
		return;
	CommandCounterIncrement();
	name = get_extension_name(object);
	if (strstr(LIMITED_EXTENSIONS, psprintf(" %s ", name)) != NULL && !is_project_owner(GetUserId()))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied to create extension \"%s\"", name),
				 errhint("Must be a project owner or a superuser to create this extension.")));
	if (strcmp(name, "pg_cron") == 0)
		owner_cron_require();
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	bool		runs_script = IsA(pstmt->utilityStmt, CreateExtensionStmt) || IsA(pstmt->utilityStmt, AlterExtensionStmt);

	next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	if (runs_script && is_project_owner(GetUserId()))
		grant_as_superuser(extension_grants);
}

void
owner_grants_install(void)
{
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
	next_access_hook = object_access_hook;
	object_access_hook = object_accessed;
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = analyzed;
}
