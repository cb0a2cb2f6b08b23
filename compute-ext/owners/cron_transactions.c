/*-------------------------------------------------------------------------
 *
 * cron_transactions.c
 *	  Runs the statements of a pg_cron job as a client's session would.
 *
 * pg_cron's background worker runs all statements of a job in one transaction
 * command.  So BEGIN and COMMIT never take effect, and a statement does not see
 * the changes of the previous one.
 *
 * The hooks below end the command inside the statement's portal, as VACUUM and
 * procedures do.  That cannot work for savepoints, because the portal restores
 * the resource owner with which it began.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "cron_transactions.h"
#include "parser/analyze.h"
#include "postmaster/bgworker.h"
#include "storage/smgr.h"
#include "tcop/pquery.h"
#include "tcop/utility.h"

static smgr_init_hook_type next_init_hook = NULL;
static post_parse_analyze_hook_type next_analyze_hook = NULL;
static ProcessUtility_hook_type next_utility_hook = NULL;

/* Outside a portal, this is the next statement of the job. */
static void
analyzed(ParseState *state, Query *query, JumbleState *jumble)
{
	if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
	if (ActivePortal == NULL)
		CommandCounterIncrement();
}

/* Functions and procedures never pass a TransactionStmt to this hook. */
static void
process_utility(PlannedStmt *pstmt, const char *query_string, bool read_only_tree,
				ProcessUtilityContext context, ParamListInfo params,
				QueryEnvironment *query_env, DestReceiver *dest, QueryCompletion *qc)
{
	TransactionStmt *control = IsA(pstmt->utilityStmt, TransactionStmt) ? (TransactionStmt *) pstmt->utilityStmt : NULL;

	if (control != NULL && control->kind != TRANS_STMT_BEGIN && control->kind != TRANS_STMT_START &&
		control->kind != TRANS_STMT_COMMIT && control->kind != TRANS_STMT_ROLLBACK)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("cannot use savepoints or prepared transactions in a pg_cron job"),
				 errhint("Use a DO block with an EXCEPTION clause instead of a savepoint.")));
	next_utility_hook(pstmt, query_string, read_only_tree, context, params, query_env, dest, qc);
	if (control != NULL)
	{
		CommitTransactionCommand();
		StartTransactionCommand();
	}
}

static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	if (MyBgworkerEntry == NULL || strcmp(MyBgworkerEntry->bgw_function_name, "CronBackgroundWorker") != 0)
		return;
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = analyzed;
	next_utility_hook = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = process_utility;
}

void
cron_transactions_install(void)
{
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}
