/*-------------------------------------------------------------------------
 *
 * listen_session.c
 *	  What a session of the proxy listens to, and how far it has heard.
 *
 * A client that has a server listens there as it would without a proxy.  That
 * is a tie, and stays one for proxies that know no better.  Where a feed
 * (listen_feed.c) would tell the client the same, the tie names that feed:
 *
 *	  LISTEN in database OID of timeline ID in term NUMBER for role ID on COUNT
 *
 * The role's ID changes with its password (session_login.c).
 *
 * A transaction that commits with ogel.tells_position on is answered with the
 * setting ogel.position, before any further notification:
 *
 *	  TERM POSITION CHANNEL CHANNEL...
 *
 * The session has been sent all that lies before the position, or has begun to
 * listen there (hazard H73).  The channels, in hexadecimal digits, are those
 * that it had before this transaction.  Afterwards the session and the feeds of
 * its database read the queue to its end.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "commands/async.h"
#include "executor/executor.h"
#include "guc.h"
#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "listen_queue.h"
#include "listen_session.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "session_login.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc_tables.h"

/* Of one client, the proxy keeps so many. */
#define MOST_CHANNELS	1000

static bool tells_position = false;
static bool has_listened = false;

/* PostgreSQL shows them by this function only. */
static List *
channels(void)
{
	LOCAL_FCINFO(call, 0);
	FmgrInfo	function;
	ReturnSetInfo result = {.type = T_ReturnSetInfo,.allowedModes = SFRM_ValuePerCall};
	List	   *all = NIL;

	fmgr_info(F_PG_LISTENING_CHANNELS, &function);
	result.econtext = CreateStandaloneExprContext();
	InitFunctionCallInfoData(*call, &function, 0, InvalidOid, NULL, (Node *) &result);
	while (list_length(all) <= MOST_CHANNELS)
	{
		Datum		channel = FunctionCallInvoke(call);

		if (result.isDone == ExprEndResult)
			break;
		all = lappend(all, TextDatumGetCString(channel));
	}
	FreeExprContext(result.econtext, true);
	return all;
}

const char *
listen_session_tie(void)
{
	int			count = has_listened ? list_length(channels()) : 0;

	/* A LISTEN has its channel only at the commit. */
	if (!IsTransactionOrTransactionBlock())
		has_listened = count > 0;
	if (count == 0)
		return NULL;
	if (count > MOST_CHANNELS)
		return "LISTEN on many channels";
	if (pg_get_client_encoding() != GetDatabaseEncoding() && pg_get_client_encoding() != PG_SQL_ASCII)
		return "LISTEN in another encoding";
	if (!ogel_remote)
		return "LISTEN";
	return psprintf("LISTEN in database %u of timeline %s in term %s for role %u on %d",
					MyDatabaseId, ogel_timeline, ogel_term, session_login_own_id(), count);
}

static void
append_channels(StringInfo out)
{
	foreach_ptr(char, channel, channels())
	{
		enlargeStringInfo(out, 1 + 2 * strlen(channel));
		appendStringInfoChar(out, ' ');
		out->len += hex_encode(channel, strlen(channel), out->data + out->len);
		out->data[out->len] = '\0';
	}
}

/*
 * At the commit a new listener has its position, and one that leaves has it
 * still.  Nothing may fail there, so the message is made before.
 */
static void
at_xact_event(XactEvent event, void *arg)
{
	static StringInfoData names;
	static StringInfoData message;
	static bool is_made = false;

	/* Reading the queue commits too, in no query, and would never end. */
	if (event == XACT_EVENT_PRE_COMMIT && tells_position && debug_query_string != NULL &&
		whereToSendOutput == DestRemote)
	{
		initStringInfo(&names);
		append_channels(&names);
		pq_beginmessage(&message, PqMsg_ParameterStatus);
		pq_sendstring(&message, "ogel.position");
		enlargeStringInfo(&message, names.len + strlen(ogel_term) + 32);
		is_made = true;
		return;
	}
	if (event == XACT_EVENT_COMMIT && is_made)
	{
		appendStringInfo(&message, "%s " UINT64_FORMAT "%s", ogel_term, listen_queue_position(), names.data);
		pq_sendbyte(&message, 0);
		pq_endmessage(&message);
		notifyInterruptPending = true;
		listen_queue_wake_feeds();
	}
	is_made = false;
}

void
listen_session_note(void)
{
	static bool is_registered = false;

	has_listened = true;
	if (!is_registered && ogel_remote)
		RegisterXactCallback(at_xact_event, NULL);
	is_registered = true;
}

void
listen_session_define(void)
{
	DefineCustomBoolVariable("ogel.tells_position",
							 "Reports this session's position in the notification queue to the proxy at commit.",
							 NULL,
							 &tells_position, false, PGC_USERSET,
							 GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 NULL, NULL, NULL);
}
