/*-------------------------------------------------------------------------
 *
 * session_password.c
 *	  Keeps the verifier of a password that is set again.
 *
 * A new verifier disconnects the role's clients that have no backend
 * (session_ticket.c).  Deployment tools set the same password at every run,
 * and PostgreSQL would give it a new salt each time.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "commands/user.h"
#include "libpq/crypt.h"
#include "libpq/scram.h"
#include "session_login.h"
#include "session_password.h"
#include "tcop/utility.h"
#include "utils/acl.h"

static ProcessUtility_hook_type next_utility_hook = NULL;

static DefElem *
password_option(Node *statement)
{
	if (!IsA(statement, AlterRoleStmt))
		return NULL;
	foreach_node(DefElem, option, ((AlterRoleStmt *) statement)->options)
	{
		if (strcmp(option->defname, "password") == 0 && option->arg != NULL)
			return option;
	}
	return NULL;
}

/* The role's verifier, if the statement would only change its salt */
static char *
equivalent_verifier(Node *statement)
{
	DefElem    *option = password_option(statement);
	const RoleSpec *role;
	char	   *verifier;
	char	   *prefix;

	/* A library such as passwordcheck needs the password in clear text. */
	if (option == NULL || check_password_hook != NULL || Password_encryption != PASSWORD_TYPE_SCRAM_SHA_256 ||
		get_password_type(strVal(option->arg)) != PASSWORD_TYPE_PLAINTEXT)
		return NULL;
	role = ((AlterRoleStmt *) statement)->role;
	if (role->roletype == ROLESPEC_PUBLIC)
		return NULL;
	verifier = session_login_verifier(get_rolespec_oid(role, true));
	prefix = psprintf("SCRAM-SHA-256$%d:", scram_sha_256_iterations);
	if (strncmp(verifier, prefix, strlen(prefix)) != 0 ||
		!scram_verify_plain_password(get_rolespec_name(role), strVal(option->arg), verifier))
		return NULL;
	return verifier;
}

static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	char	   *verifier = equivalent_verifier(pstmt->utilityStmt);

	if (verifier != NULL)
	{
		pstmt = copyObject(pstmt);
		password_option(pstmt->utilityStmt)->arg = (Node *) makeString(verifier);
	}
	if (next_utility_hook)
		next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	else
		standard_ProcessUtility(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
}

void
session_password_install(void)
{
	next_utility_hook = ProcessUtility_hook;
	ProcessUtility_hook = process_utility;
}
