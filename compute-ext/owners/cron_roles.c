/*-------------------------------------------------------------------------
 *
 * cron_roles.c
 *	  Keeps pg_cron's launcher running after a role is dropped or renamed.
 *
 * A job names its role as text, and the launcher exits if any job, even an
 * inactive one, names a missing role.
 *
 * In pg_cron's database, jobs follow a renamed role.  Those of a dropped role are
 * disabled, and given to a role that cannot log in.  A command in another
 * database cannot reach the jobs, so the launcher does the latter when it starts.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid_d.h"
#include "catalog/pg_class_d.h"
#include "commands/extension.h"
#include "cron_roles.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/analyze.h"
#include "postmaster/bgworker.h"
#include "storage/smgr.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/syscache.h"

/* The names of a role's jobs must be unique, so each gets its ID appended. */
static const char *const disable_orphans =
"WITH orphan AS (SELECT jobid, username FROM ONLY cron.job WHERE to_regrole(quote_ident(username)) IS NULL),"
" disabled AS (UPDATE ONLY cron.job j"
"  SET active = false, username = 'pg_database_owner', jobname = jobname || ' (' || j.jobid || ')'"
"  FROM orphan o WHERE j.jobid = o.jobid RETURNING j.jobid, database, o.username, command)"
" INSERT INTO cron.job_run_details (jobid, database, username, command, status, return_message, start_time, end_time)"
" SELECT jobid, database, username, command, 'failed',"
"  format('pg_cron job %s was disabled, because role \"%s\" no longer exists', jobid, username), now(), now()"
" FROM disabled RETURNING return_message";

static smgr_init_hook_type next_init_hook = NULL;
static post_parse_analyze_hook_type next_analyze_hook = NULL;
static ProcessUtility_hook_type next_utility_hook = NULL;

/* Locks one of pg_cron's tables.  An owner's relation of that name could run the owner's code as a superuser. */
static Oid
lock_table(Oid extension, char *name)
{
	Oid			table = RangeVarGetRelid(makeRangeVar("cron", name, -1), RowExclusiveLock, true);

	if (!OidIsValid(table) || getExtensionOfObject(RelationRelationId, table) != extension ||
		!superuser_arg(GetSysCacheOid1(RELOID, Anum_pg_class_relowner, ObjectIdGetDatum(table))))
		return InvalidOid;
	return table;
}

static void
execute_change(const char *statement, Oid jobs)
{
	if (SPI_execute(statement, false, 0) < 0)
		elog(ERROR, "could not update the jobs of pg_cron");
	for (uint64 i = 0; SPI_tuptable != NULL && i < SPI_processed; i++)
		ereport(WARNING,
				(errmsg_internal("%s", SPI_getvalue(SPI_tuptable->vals[i], SPI_tuptable->tupdesc, 1)),
				 errhint("Set its \"username\" and \"active\" in cron.job, or unschedule it.")));
	/* The trigger that notifies the launcher does not fire in replica mode. */
	if (SPI_processed > 0)
		CacheInvalidateRelcacheByRelid(jobs);
}

/* Runs the statement as a superuser, if this database has pg_cron.  Each row that it returns is a warning. */
static void
change_jobs(const char *statement)
{
	Oid			extension = get_extension_oid("pg_cron", true);
	Oid			caller;
	Oid			jobs;
	int			caller_context;
	int			guc_level;

	if (!OidIsValid(extension))
		return;
	GetUserIdAndSecContext(&caller, &caller_context);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID,
						   caller_context | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	guc_level = NewGUCNestLevel();
	RestrictSearchPath();
	jobs = lock_table(extension, "job");
	if (OidIsValid(jobs) && OidIsValid(lock_table(extension, "job_run_details")))
	{
		SPI_connect();
		execute_change(statement, jobs);
		SPI_finish();
	}
	AtEOXact_GUC(false, guc_level);
	SetUserIdAndSecContext(caller, caller_context);
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	RenameStmt *rename = (RenameStmt *) pstmt->utilityStmt;
	bool		renames = IsA(rename, RenameStmt) && rename->renameType == OBJECT_ROLE;
	bool		drops = IsA(pstmt->utilityStmt, DropRoleStmt);

	/*
	 * The role must not take over the jobs of an earlier role that had the
	 * new name.
	 */
	if (renames && !XactReadOnly)
		change_jobs(disable_orphans);
	next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	if (renames)
		change_jobs(psprintf("UPDATE ONLY cron.job SET username = %s WHERE username = %s",
							 quote_literal_cstr(rename->newname), quote_literal_cstr(rename->subname)));
	if (drops)
		change_jobs(disable_orphans);
}

/* The launcher's first statement ends the runs of its predecessor.  It reads the jobs afterwards. */
static void
launcher_analyzed(ParseState *state, Query *query, JumbleState *jumble)
{
	static bool is_done = false;

	if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
	if (is_done)
		return;
	is_done = true;
	change_jobs(disable_orphans);
}

static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	if (MyBgworkerEntry == NULL || strcmp(MyBgworkerEntry->bgw_function_name, "PgCronLauncherMain") != 0)
		return;
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = launcher_analyzed;
}

void
cron_roles_install(void)
{
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
}
