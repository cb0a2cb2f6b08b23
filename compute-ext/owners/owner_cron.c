/*-------------------------------------------------------------------------
 *
 * owner_cron.c
 *	  Keeps pg_cron from giving superuser privileges to project owners.
 *
 * Owners can write any role's name into cron.job, so each job checks its own role
 * before it runs.  cron.enable_superuser_jobs is no alternative: with it off,
 * pg_cron 1.6.7 dereferences a null pointer when it reads such a row.
 *
 * The launcher is a superuser, and runs SQL in the owner's database.  It ignores
 * that database's search_path, and refuses relations that are not a superuser's.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/pg_class_d.h"
#include "miscadmin.h"
#include "owner_cron.h"
#include "owner_roles.h"
#include "parser/analyze.h"
#include "postmaster/bgworker.h"
#include "storage/proc.h"
#include "storage/smgr.h"
#include "utils/guc.h"
#include "utils/syscache.h"

static bool cron_for_owners = false;

static smgr_init_hook_type next_init_hook = NULL;
static post_parse_analyze_hook_type next_analyze_hook = NULL;

/* The first commit is that of the worker's login. */
static void
check_job_role(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_PRE_COMMIT && OidIsValid(MyProc->roleId) && is_privileged_role(MyProc->roleId))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("pg_cron jobs cannot run as a superuser in this project"),
				 errhint("Schedule the job as another role.")));
}

static void
check_launcher_query(ParseState *state, Query *query, JumbleState *jumble)
{
	if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		if (entry->rtekind == RTE_RELATION &&
			!superuser_arg(GetSysCacheOid1(RELOID, Anum_pg_class_relowner, ObjectIdGetDatum(entry->relid))))
			ereport(ERROR,
					(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
					 errmsg("relation \"%s\" does not belong to pg_cron", entry->eref->aliasname)));
	}
}

static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	if (MyBgworkerEntry == NULL || strcmp(MyBgworkerEntry->bgw_library_name, "pg_cron") != 0)
		return;
	if (strcmp(MyBgworkerEntry->bgw_function_name, "PgCronLauncherMain") != 0)
	{
		RegisterXactCallback(check_job_role, NULL);
		return;
	}
	SetConfigOption("search_path", "pg_catalog", PGC_SUSET, PGC_S_OVERRIDE);
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = check_launcher_query;
}

bool
owner_cron_is_enabled(void)
{
	return cron_for_owners;
}

/* An owner is about to create the extension. */
void
owner_cron_require(void)
{
	if (!cron_for_owners)
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("pg_cron is not enabled for the owners of this project"),
				 errhint("Run \"ogel extension enable pg_cron -p PROJECT\".")));
}

void
owner_cron_define(void)
{
	DefineCustomBoolVariable("ogel.cron_for_owners",
							 "Lets owners create pg_cron, and refuses jobs that would run as a superuser.",
							 NULL,
							 &cron_for_owners, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
}

void
owner_cron_install(void)
{
	if (!cron_for_owners)
		return;
	/* Otherwise the launcher connects to the address in the job's row. */
	SetConfigOption("cron.use_background_workers", "on", PGC_POSTMASTER, PGC_S_OVERRIDE);
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}
