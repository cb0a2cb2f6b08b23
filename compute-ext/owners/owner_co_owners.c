/*-------------------------------------------------------------------------
 *
 * owner_co_owners.c
 *	  Keeps a co-owner from changing the owner's role by mistake.
 *
 * A co-owner's sessions begin with the parameter "role" set to the owner.  Both
 * ALTER ROLE CURRENT_USER and psql's \password, which sends the name of the
 * current user, would therefore change the role that the application uses.
 *
 * This is no privilege check: after an explicit SET ROLE, both are allowed.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "miscadmin.h"
#include "owner_co_owners.h"
#include "owner_roles.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"

static ProcessUtility_hook_type next_utility_hook = NULL;

static bool
acts_as_owner_by_default(void)
{
	return GetCurrentRoleId() == GetUserId() && GetUserId() != GetSessionUserId() &&
		find_option("role", false, false, ERROR)->source != PGC_S_SESSION && is_project_owner(GetSessionUserId());
}

static bool
is_current_user_keyword(RoleSpec *role)
{
	return role != NULL && (role->roletype == ROLESPEC_CURRENT_USER || role->roletype == ROLESPEC_CURRENT_ROLE);
}

static bool
alters_current_user(Node *statement)
{
	AlterRoleStmt *alter;

	if (IsA(statement, AlterRoleSetStmt))
		return is_current_user_keyword(((AlterRoleSetStmt *) statement)->role);
	if (!IsA(statement, AlterRoleStmt))
		return false;
	alter = (AlterRoleStmt *) statement;
	foreach_node(DefElem, option, alter->options)
	{
		if (strcmp(option->defname, "password") == 0 && get_rolespec_oid(alter->role, true) == GetUserId())
			return true;
	}
	return is_current_user_keyword(alter->role);
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	if (alters_current_user(pstmt->utilityStmt) && acts_as_owner_by_default())
	{
		const char *owner = GetUserNameFromId(GetUserId(), false);

		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("this statement would change role \"%s\", not your role \"%s\"",
						owner, GetUserNameFromId(GetSessionUserId(), false)),
				 errhint("To change your own role, run SET ROLE NONE first. To change the other, run SET ROLE %s first.",
						 quote_identifier(owner))));
	}
	next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
}

void
owner_co_owners_install(void)
{
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
}
