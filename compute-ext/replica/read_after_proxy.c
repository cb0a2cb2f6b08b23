/*-------------------------------------------------------------------------
 *
 * read_after_proxy.c
 *	  Clients of the proxy read on a replica what they have written (hazard
 *	  H75).  The other half is proxy/src/own_writes/.
 *
 * A writer tells where each commit ends, before anything else that it says:
 *	  ogel.committed = "END IS_DURABLE START"
 * START is where this server's own WAL begins: what older ones have told of
 * positions behind it was lost with them.
 *
 * On a replica the proxy puts a Parse message in front of a client's own:
 *	  PREPARE TRANSACTION 'ogel.wait OWN OWN_UNSURE ALL ALL_UNSURE CATCH_UP'
 * It is never run.  Parse analysis of this statement takes no snapshot, also
 * works in a failed transaction, and begins no pipeline; and if it fails, the
 * server skips the client's messages up to the next Sync.  The positions are
 * those of the session's role and of all roles; unsure ones are of
 * asynchronous commits.  CATCH_UP is 1 when the proxy does not know what was
 * written before it started.  The answer, also before an error, is
 *	  ogel.replayed = "POSITION HAS_CAUGHT_UP MISSING"
 * MISSING is an unsure position that the safekeepers have not sent, or 0.
 *
 * Both are ParameterStatus messages of no real setting; numbers are
 * hexadecimal.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "guc.h"
#include "compat.h"
#include "libpq/libpq.h"
#include "libpq/protocol.h"
#include "parser/analyze.h"
#include "read_after.h"
#include "read_after_proxy.h"
#include "read_after_replay.h"
#include "read_only.h"
#include "replication/walreceiver.h"
#include "tcop/tcopprot.h"
#include "utils/backend_status.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#define WAIT_PREFIX "ogel.wait "
#define HEX			UINT64_UPPER_HEX_FORMAT
/* Between two looks whether replay has stopped at a record that is not whole. */
#define CATCH_UP_STEP_MS	50

#define HINT "Try again, increase ogel.read_after_timeout, or allow stale reads with SET ogel.wait_for_writes = off."

typedef enum Whose
{
	WRITES_OFF,
	WRITES_OWN,
	WRITES_ALL,
}			Whose;

static const struct config_enum_entry WHOSE[] = {
	{"own", WRITES_OWN, false},
	{"all", WRITES_ALL, false},
	{"off", WRITES_OFF, false},
	{NULL, 0, false}
};

typedef struct Commits
{
	XLogRecPtr	durable;
	XLogRecPtr	unsure;
}			Commits;

static int	wait_for_writes = WRITES_OWN;
static post_parse_analyze_hook_type next_analyze_hook = NULL;

static bool has_written = false;	/* the transaction that commits */
static Commits untold;
static const PQcommMethods *plain_methods = NULL;
static PQcommMethods telling_methods;

static void
tell(const char *name, XLogRecPtr first, bool flag, XLogRecPtr last)
{
	char		body[NAMEDATALEN + 48];
	int			length = snprintf(body, sizeof(body), "%s%c" HEX " %d " HEX, name, '\0', first, flag, last);

	(void) pq_putmessage(PqMsg_ParameterStatus, body, length + 1);
}

static int
tell_commit_first(char type, const char *body, size_t length)
{
	PqCommMethods = plain_methods;
	if (untold.durable != InvalidXLogRecPtr)
		tell("ogel.committed", untold.durable, true, ogel_start_lsn);
	if (untold.unsure > untold.durable)
		tell("ogel.committed", untold.unsure, false, ogel_start_lsn);
	untold.durable = untold.unsure = InvalidXLogRecPtr;
	return pq_putmessage(type, body, length);
}

/*
 * Nothing is sent from here: a client that does not read would keep the commit
 * from ending.  The next message takes it along, whichever that is; so a
 * procedure that commits a million times tells the last one.
 */
static void
at_xact_event(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_PRE_COMMIT)
		has_written = XactLastRecEnd != InvalidXLogRecPtr;
	if (event != XACT_EVENT_COMMIT || !has_written || whereToSendOutput != DestRemote)
		return;

	/*
	 * The flush position is no more than the quorum's.  Without an XID it is
	 * COMMIT PREPARED, which is durable, or a reader that has pruned a page.
	 */
	if (XactLastCommitEnd <= GetFlushRecPtr(NULL))
		untold.durable = XactLastCommitEnd;
	else if (TransactionIdIsValid(GetTopTransactionIdIfAny()))
		untold.unsure = XactLastCommitEnd;
	else
		return;
	if (PqCommMethods == &telling_methods)
		return;
	plain_methods = PqCommMethods;
	telling_methods = *plain_methods;
	telling_methods.putmessage = tell_commit_first;
	PqCommMethods = &telling_methods;
}

/* What the safekeepers have sent may end within a record. */
static bool
catch_up(XLogRecPtr received, TimestampTz deadline)
{
	for (;;)
	{
		long		left_ms = TimestampDifferenceMilliseconds(GetCurrentTimestamp(), deadline);

		if (replay_wait(received, Min(left_ms, CATCH_UP_STEP_MS)))
			return true;
		if (left_ms < CATCH_UP_STEP_MS)
			return false;
		if (replay_is_idle())
			return true;
	}
}

static void
wait_for_commits(Commits commits, bool must_catch_up)
{
	TimestampTz deadline = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), read_after_timeout);
	XLogRecPtr	received = must_catch_up ? GetWalRcvFlushRecPtr(NULL, NULL) : InvalidXLogRecPtr;
	XLogRecPtr	target = Max(commits.durable, commits.unsure);

	InvalidateCatalogSnapshot();
	if (!replay_wait(target, read_after_timeout))
	{
		if (replay_position() >= commits.durable && replay_is_idle())
		{
			tell("ogel.replayed", replay_position(), false, commits.unsure);
			replay_is_late("an asynchronous commit", target, read_after_timeout,
						   "The commit may have been lost in a crash of the primary. Try again: replicas stop waiting for such a commit after five seconds.");
		}
		replay_is_late(wait_for_writes == WRITES_ALL ? "earlier writes" : "this role's earlier writes",
					   target, read_after_timeout, HINT);
	}
	if (must_catch_up && !catch_up(received, deadline))
		replay_is_late("the writes from before the proxy started", received, read_after_timeout, HINT);
	/* The transaction has begun before those tables and functions were there. */
	if (IsTransactionState())
		AcceptInvalidationMessages();
}

static void
serve_wait(const char *positions)
{
	Commits		own;
	Commits		all;
	int			must_catch_up;

	/*
	 * On the writer, too, a transaction sees nothing behind its only
	 * snapshot.
	 */
	bool		waits = wait_for_writes != WRITES_OFF && !(FirstSnapshotSet && IsolationUsesXactSnapshot());

	if (sscanf(positions, HEX " " HEX " " HEX " " HEX " %d",
			   &own.durable, &own.unsure, &all.durable, &all.unsure, &must_catch_up) != 5)
		ereport(ERROR,
				(errcode(ERRCODE_PROTOCOL_VIOLATION),
				 errmsg("invalid WAL positions in the proxy's wait request: \"%s\"", positions)));
	/* The proxy takes a static replica for a standby, which lacks nothing. */
	if (!ogel_follows)
	{
		tell("ogel.replayed", ogel_start_lsn, true, InvalidXLogRecPtr);
		return;
	}
	/* Activity and log would show a statement that nobody has sent. */
	debug_query_string = "-- waits until the replica has replayed what was written";
	pgstat_report_activity(STATE_RUNNING, debug_query_string);
	if (waits)
		wait_for_commits(wait_for_writes == WRITES_ALL ? all : own, must_catch_up);
	tell("ogel.replayed", replay_position(), waits && must_catch_up, InvalidXLogRecPtr);
}

static void
post_parse_analyze(ParseState *state, Query *query, JumbleState *jumble)
{
	const TransactionStmt *statement = (const TransactionStmt *) query->utilityStmt;

	if (statement != NULL && IsA(statement, TransactionStmt) && statement->kind == TRANS_STMT_PREPARE &&
		strncmp(statement->gid, WAIT_PREFIX, strlen(WAIT_PREFIX)) == 0)
	{
		query->queryId = 0;		/* pg_stat_statements leaves it out */
		serve_wait(statement->gid + strlen(WAIT_PREFIX));
	}
	else if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
}

void
read_after_proxy_begin(void)
{
	if (!ogel_remote)
		return;
	if (!ogel_follows && !ogel_read_only)
	{
		RegisterXactCallback(at_xact_event, NULL);
		return;
	}
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = post_parse_analyze;
}

void
read_after_proxy_define(void)
{
	DefineCustomEnumVariable("ogel.wait_for_writes",
							 "Selects whose writes through the proxy a replica must replay before it runs a statement.",
							 "\"own\": those of the role that has logged in.  \"all\": those of all roles.",
							 &wait_for_writes, WRITES_OWN, WHOSE, PGC_USERSET, 0, NULL, NULL, NULL);
}
