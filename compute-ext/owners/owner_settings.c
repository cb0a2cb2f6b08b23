/*-------------------------------------------------------------------------
 *
 * owner_settings.c
 *	  Custom settings on the roles and databases of project owners.
 *
 * PostgreSQL reserves ALTER ROLE and ALTER DATABASE ... SET of an unknown
 * parameter for superusers, because a library could later define it as one that
 * only they may set.  Owners may use every prefix that is not a library's.  During
 * their statement, the placeholder passes for an ordinary parameter; all other
 * privilege checks are PostgreSQL's.
 *
 * Owners also become members of the roles that they create, unless they have set
 * createrole_self_grant.  CREATE DATABASE ... OWNER requires that.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <unistd.h>

#include "access/heapam.h"
#include "access/htup_details.h"
#include "catalog/pg_db_role_setting.h"
#include "miscadmin.h"
#include "owner_roles.h"
#include "owner_settings.h"
#include "tcop/utility.h"
#include "utils/formatting.h"
#include "utils/guc_tables.h"
#include "utils/rel.h"

/* Of libraries that may be added later, or whose file has another name */
static const char *const reserved_prefixes[] = {
	"anon", "cron", "hypopg", "ogel", "pg_partman_bgw", "pgaudit", "pljava", "pllua", "plperl", "pltcl", "plv8",
	"postgis", "timescaledb",
};

static ProcessUtility_hook_type next_utility_hook = NULL;

static bool
belongs_to_library(const char *name)
{
	char	   *prefix = asc_tolower(name, strcspn(name, "."));

	for (int i = 0; i < lengthof(reserved_prefixes); i++)
		if (strcmp(prefix, reserved_prefixes[i]) == 0)
			return true;
	return access(psprintf("%s/%s" DLSUFFIX, pkglib_path, prefix), F_OK) == 0;
}

/* The parameters that are set for any role or database */
static List *
stored_names(void)
{
	Relation	catalog = table_open(DbRoleSettingRelationId, AccessShareLock);
	TableScanDesc scan = table_beginscan_catalog(catalog, 0, NULL);
	HeapTuple	tuple;
	List	   *all = NIL;

	while ((tuple = heap_getnext(scan, ForwardScanDirection)) != NULL)
	{
		bool		isnull;
		Datum		settings = heap_getattr(tuple, Anum_pg_db_role_setting_setconfig, RelationGetDescr(catalog), &isnull);
		List	   *names = NIL;
		List	   *values;

		if (!isnull)
			TransformGUCArray(DatumGetArrayTypeP(settings), &names, &values);
		all = list_concat(all, names);
	}
	table_endscan(scan);
	table_close(catalog, AccessShareLock);
	return all;
}

/* The placeholders that the statement may change */
static List *
allowed_placeholders(Node *statement)
{
	VariableSetStmt *set = IsA(statement, AlterRoleSetStmt) ? ((AlterRoleSetStmt *) statement)->setstmt :
		IsA(statement, AlterDatabaseSetStmt) ? ((AlterDatabaseSetStmt *) statement)->setstmt : NULL;
	List	   *placeholders = NIL;

	if (set == NULL || !is_project_owner(GetUserId()))
		return NIL;
	foreach_ptr(char, name, set->kind == VAR_RESET_ALL ? stored_names() : list_make1(set->name))
	{
		struct config_generic *option = find_option(name, true, true, ERROR);

		if (option != NULL && (option->flags & GUC_CUSTOM_PLACEHOLDER) && !belongs_to_library(name))
			placeholders = list_append_unique_ptr(placeholders, option);
	}
	return placeholders;
}

static void
toggle_placeholders(List *options)
{
	foreach_ptr(struct config_generic, option, options)
	{
		option->flags ^= GUC_CUSTOM_PLACEHOLDER;
	}
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	List	   *placeholders = allowed_placeholders(pstmt->utilityStmt);

	if (IsA(pstmt->utilityStmt, CreateRoleStmt) && is_project_owner(GetUserId()) &&
		find_option("createrole_self_grant", false, false, ERROR)->source == PGC_S_DEFAULT)
	{
		int			level = NewGUCNestLevel();

		(void) set_config_option("createrole_self_grant", "set, inherit", PGC_USERSET, PGC_S_SESSION,
								 GUC_ACTION_SAVE, true, 0, false);
		next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
		AtEOXact_GUC(true, level);
		return;
	}
	toggle_placeholders(placeholders);
	PG_TRY();
	{
		next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	}
	PG_FINALLY();
	{
		toggle_placeholders(placeholders);
	}
	PG_END_TRY();
}

void
owner_settings_install(void)
{
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
}
