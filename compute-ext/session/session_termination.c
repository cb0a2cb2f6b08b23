/*-------------------------------------------------------------------------
 *
 * session_termination.c
 *	  Reports to the proxy that a session was terminated.
 *
 * An idle client of the proxy survives a shutdown of the server, but must not
 * survive pg_terminate_backend().  Both raise the same error, and only the
 * sender of the signal distinguishes them.  A terminated session therefore
 * reports a tie before its error: the proxy disconnects a pinned client when
 * its backend exits.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>

#include "libpq/libpq.h"
#include "libpq/protocol.h"
#include "miscadmin.h"
#include "session_termination.h"
#include "tcop/tcopprot.h"
#include "utils/guc.h"

/* The body of a ParameterStatus message; see session_report.c */
static const char REPORT[] = "ogel.session\0a termination";

static struct sigaction next_action;
static emit_log_hook_type next_log_hook = NULL;
static volatile sig_atomic_t is_terminated = false;

static void
on_terminate(int number, siginfo_t * info, void *context)
{
	if (info->si_pid != PostmasterPid)
	{
		is_terminated = true;
		/* PostgreSQL calls the hook only for messages that it logs. */
		log_min_messages = Min(log_min_messages, FATAL);
	}
	if (next_action.sa_flags & SA_SIGINFO)
		next_action.sa_sigaction(number, info, context);
	else
		next_action.sa_handler(number);
}

static void
report_before_error(ErrorData *edata)
{
	if (is_terminated && edata->elevel == FATAL && whereToSendOutput == DestRemote)
	{
		is_terminated = false;
		(void) pq_putmessage(PqMsg_ParameterStatus, REPORT, sizeof(REPORT));
	}
	if (next_log_hook)
		next_log_hook(edata);
}

void
session_termination_follow(void)
{
	struct sigaction action;

	if (MyProcPort == NULL)
		return;
	sigaction(SIGTERM, NULL, &next_action);
	action = next_action;
	action.sa_sigaction = on_terminate;
	action.sa_flags |= SA_SIGINFO;
	sigaction(SIGTERM, &action, NULL);
	next_log_hook = emit_log_hook;
	emit_log_hook = report_before_error;
}
