/*-------------------------------------------------------------------------
 *
 * utility.c
 *	  Commands that work on files, which remote relations do not have.
 *
 * Tablespaces are folders and are refused.  CREATE DATABASE copies through
 * the buffer pool only with the strategy WAL_LOG, which therefore replaces
 * FILE_COPY.  DROP DATABASE also forgets what is cached here.  CHECKPOINT
 * is done when the quorum has what it logged: nobody can read WAL before.
 *
 * PostgreSQL 17.12 keeps a mark with each column, which an older pg_dump takes
 * for one of its options.  A release without such marks ignores the option.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_attribute.h"
#include "catalog/pg_database_d.h"
#include "commands/defrem.h"
#include "file_cache.h"
#include "local_pages.h"
#include "locales.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "relsize.h"
#include "replication/syncrep.h"
#include "tcop/utility.h"
#include "utility.h"
#include "utils/guc.h"

static ProcessUtility_hook_type next_hook = NULL;
static object_access_hook_type next_object_access_hook = NULL;

/*
 * The database that DROP DATABASE has found under its name.  Before the
 * command has its lock, the name may still come to mean another one.
 */
static Oid	dropped = InvalidOid;

static void
object_access(ObjectAccessType access, Oid classId, Oid objectId, int subId, void *arg)
{
	if (next_object_access_hook)
		next_object_access_hook(access, classId, objectId, subId, arg);
	if (access == OAT_DROP && classId == DatabaseRelationId)
		dropped = objectId;
}

static void
refuse_tablespace(const char *command)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("%s is not supported", command),
			 errdetail("Relations are stored by the page server, not in local directories."),
			 errhint("Omit the tablespace: all relations are stored in \"pg_default\".")));
}

/* As PostgreSQL does, with a way out. */
static void
refuse_alter_system(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("ALTER SYSTEM is not allowed in this environment"),
			 errdetail("Changes to postgresql.auto.conf are lost when the compute stops."),
			 errhint("Use ALTER DATABASE ... SET or ALTER ROLE ... SET. For server-wide settings, use \"ogel compute start --pg-setting NAME=VALUE\", or OGEL_PG_SETTING in the compute's environment.")));
}

DefElem *
statement_option(List *options, const char *name)
{
	foreach_node(DefElem, option, options)
	{
		if (strcmp(option->defname, name) == 0)
			return option;
	}
	return NULL;
}

/* Returns the statement to run instead, or the same one. */
static PlannedStmt *
without_file_copy(PlannedStmt *pstmt)
{
	DefElem    *strategy;

	strategy = statement_option(castNode(CreatedbStmt, pstmt->utilityStmt)->options, "strategy");
	if (strategy == NULL || pg_strcasecmp(defGetString(strategy), "file_copy") != 0)
		return pstmt;

	ereport(NOTICE,
			(errmsg("strategy FILE_COPY is replaced by WAL_LOG"),
			 errdetail("Relations are stored by the page server and have no files to copy.")));
	pstmt = copyObject(pstmt);
	strategy = statement_option(castNode(CreatedbStmt, pstmt->utilityStmt)->options, "strategy");
	strategy->arg = (Node *) makeString(pstrdup("wal_log"));
	return pstmt;
}

#ifdef ATTRIBUTE_VERSION_ATTOPTION

/* This release ignores the option itself. */
PlannedStmt *
without_marks(PlannedStmt *pstmt)
{
	return pstmt;
}

#else

/* The place of an option that only newer servers have, or NULL. */
static ListCell *
find_mark(const AlterTableCmd *command)
{
	ListCell   *cell;

	if (command->subtype != AT_SetOptions)
		return NULL;
	foreach(cell, castNode(List, command->def))
	{
		if (strcmp(lfirst_node(DefElem, cell)->defname, "pg_attver") == 0)
			return cell;
	}
	return NULL;
}

/* Returns the statement to run instead, or the same one.  What is left of it still looks for the column. */
PlannedStmt *
without_marks(PlannedStmt *pstmt)
{
	static bool told = false;	/* a dump has one for each column */
	bool		found = false;

	foreach_node(AlterTableCmd, command, castNode(AlterTableStmt, pstmt->utilityStmt)->cmds)
		found |= find_mark(command) != NULL;
	if (!found)
		return pstmt;

	if (!told)
		ereport(NOTICE,
				(errmsg("option \"pg_attver\" of columns is ignored"),
				 errdetail("The option is internal to the server that the dump was taken from.")));
	told = true;
	pstmt = copyObject(pstmt);
	foreach_node(AlterTableCmd, command, castNode(AlterTableStmt, pstmt->utilityStmt)->cmds)
	{
		ListCell   *mark;

		while ((mark = find_mark(command)) != NULL)
			command->def = (Node *) list_delete_cell((List *) command->def, mark);
	}
	return pstmt;
}

#endif

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	bool		checkpoint = IsA(pstmt->utilityStmt, CheckPointStmt);

	switch (nodeTag(pstmt->utilityStmt))
	{
		case T_AlterSystemStmt:
			if (!AllowAlterSystem)
				refuse_alter_system();
			break;
		case T_CreateTableSpaceStmt:
			refuse_tablespace("CREATE TABLESPACE");
			break;
		case T_AlterDatabaseStmt:
			if (statement_option(castNode(AlterDatabaseStmt, pstmt->utilityStmt)->options, "tablespace"))
				refuse_tablespace("ALTER DATABASE SET TABLESPACE");
			break;
		case T_CreatedbStmt:
			pstmt = with_locale_provider(without_file_copy(pstmt));
			break;
		case T_AlterCollationStmt:
			if (refresh_predefined_collation(castNode(AlterCollationStmt, pstmt->utilityStmt)))
				return;
			break;
		case T_DropdbStmt:
			dropped = InvalidOid;
			break;
		case T_AlterTableStmt:
			pstmt = without_marks(pstmt);
			break;
		default:
			break;
	}

	if (next_hook)
		next_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	else
		standard_ProcessUtility(pstmt, query_string, read_only_tree, context, params,
								query_env, dest, qc);

	/* its files and buffers are gone, whether or not the transaction commits */
	if (IsA(pstmt->utilityStmt, DropdbStmt) && OidIsValid(dropped))
	{
		/*
		 * Background loaders hold no lock, and may be about to store its
		 * pages.
		 */
		lwlsn_set_everything(lsn_insert_position());
		relsize_forget_database(dropped);
		file_cache_drop_database(dropped);
		local_pages_drop_database(dropped);
	}
	if (checkpoint && !RecoveryInProgress())
	{
		HOLD_INTERRUPTS();
		SyncRepWaitForLSN(GetXLogWriteRecPtr(), false);
		RESUME_INTERRUPTS();
	}
}

void
utility_install(void)
{
	next_hook = ProcessUtility_hook;
	ProcessUtility_hook = process_utility;
	next_object_access_hook = object_access_hook;
	object_access_hook = object_access;
}
