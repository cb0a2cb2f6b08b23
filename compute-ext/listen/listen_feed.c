/*-------------------------------------------------------------------------
 *
 * listen_feed.c
 *	  All notifications of a database, sent to a proxy.
 *
 * A proxy listens for all its idle clients of a database by one connection,
 * the feed.  It asks for one in its start-up packet:
 *
 *	  ogel.notifications: DATABASE TERM POSITION
 *
 * names the database by its OID, and how far the proxy has heard the server of
 * which term; term 0: it has heard nothing.  The process never becomes a
 * session.  It has no role that could lose its login, and is in no database,
 * so it hinders nobody who drops, renames or copies one.  The proxy says
 * nothing after the login and closes its half of the connection: hosts count
 * no such connection as a client, and the server may fall asleep under it.
 *
 * Messages, framed as all of PostgreSQL's; numbers have 8 bytes:
 *	  b	 term, position, timeline as a text: the feed begins here
 *	  n	 position behind it, then the body of a NotificationResponse in the
 *		 database's encoding
 *	  p	 position: all up to here was sent; every two seconds at least
 *	  r	 the IDs of the roles that may log in (session_login.c), 4 bytes each:
 *		 at first, and when they change
 *	  e	 the server stops, and nothing was committed that was not sent
 *	  g	 the database is gone
 *
 * A session hears only channels whose names it knows, and a feed hears all.
 * So it is for those who prove the platform's secret (session_ticket.c), or,
 * where there is none, for those who are let in as anybody without a password.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "activity.h"
#include "catalog/pg_auth_members.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "commands/async.h"
#include "compat.h"
#include "guc.h"
#include "libpq/auth.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "listen_feed.h"
#include "listen_queue.h"
#include "miscadmin.h"
#include "page_token.h"
#include "postmaster/postmaster.h"
#include "replication/walsender.h"
#include "session_login.h"
#include "session_ticket.h"
#include "storage/ipc.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/smgr.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/backend_status.h"
#include "utils/inval.h"
#include "utils/ps_status.h"
#include "utils/rel.h"
#include "utils/syscache.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#define HEARTBEAT_MS	2000
/* A proxy that takes nothing for so long would make the queue grow for ever. */
#define SEND_WITHIN_MS	30000
/* A stop waits so long for the last commits, and for the proxy. */
#define STOP_WITHIN_MS	8000

/* In proxy/src/listeners/wire.rs, too */
static const char FEED[] = "ogel.notifications";

static ClientAuthentication_hook_type next_hook = NULL;
static smgr_init_hook_type next_init_hook = NULL;

static const char *wanted = NULL;
static int	own_family = AF_UNSPEC;
static bool databases_changed = true;
static bool roles_changed = true;
static volatile sig_atomic_t server_stops = false;
static volatile sig_atomic_t is_terminated = false;

/* Only the postmaster's signal means that all sessions end, too. */
static void
on_terminate(int number, siginfo_t * info, void *context)
{
	int			before = errno;

	if (info->si_pid == PostmasterPid)
		server_stops = true;
	else
		is_terminated = true;
	SetLatch(MyLatch);
	errno = before;
}

static void
on_catalog_change(Datum has_changed, int cache, uint32 hash)
{
	*(bool *) DatumGetPointer(has_changed) = true;
}

/* Waits for a signal, and ends the process when that is due. */
static void
wait_for(int events, long timeout_ms)
{
	static TimestampTz stop_at = 0;

	WaitLatchOrSocket(MyLatch, events | WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH,
					  MyProcPort->sock, timeout_ms, PG_WAIT_EXTENSION);
	ResetLatch(MyLatch);
	CHECK_FOR_INTERRUPTS();
	if (server_stops && stop_at == 0)
		stop_at = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), STOP_WITHIN_MS);
	if (is_terminated || (server_stops && GetCurrentTimestamp() > stop_at))
		proc_exit(0);
}

static void
send_all(void)
{
	TimestampTz began = GetCurrentTimestamp();

	while (pq_flush_if_writable() == 0 && !TimestampDifferenceExceeds(began, GetCurrentTimestamp(), SEND_WITHIN_MS))
	{
		if (!pq_is_send_pending())
			return;
		wait_for(WL_SOCKET_WRITEABLE, 100);
	}
	proc_exit(0);
}

static void
put(StringInfo message)
{
	pq_putmessage_noblock(message->cursor, message->data, message->len);
	pfree(message->data);
}

static void
put_notification(ListenPosition end, int32 sender, const char *channel, const char *payload)
{
	StringInfoData message;

	pq_beginmessage(&message, 'n');
	pq_sendint64(&message, end);
	pq_sendint32(&message, sender);
	pq_sendbytes(&message, channel, strlen(channel) + 1);
	pq_sendbytes(&message, payload, strlen(payload) + 1);
	put(&message);
}

static void
send_and_exit(char kind)
{
	pq_putmessage_noblock(kind, "", 0);
	send_all();
	proc_exit(0);
}

/*
 * The OIDs of a shared catalog, if it has changed and nobody has locked it.
 * A process without a database cannot open a TOAST table, so a caller that
 * looks the rows up must skip those that have a value there.
 */
static List *
changed_oids(Oid catalog, bool *has_changed, bool skip_toasted)
{
	List	   *oids = NIL;
	Relation	relation;
	SysScanDesc scan;
	HeapTuple	tuple;
	bool		is_null;

	if (!*has_changed || server_stops || !ConditionalLockRelationOid(catalog, AccessShareLock))
		return NIL;
	*has_changed = false;
	relation = table_open(catalog, NoLock);
	scan = systable_beginscan(relation, InvalidOid, false, NULL, 0, NULL);
	while (HeapTupleIsValid(tuple = systable_getnext(scan)))
	{
		if (!skip_toasted || !HeapTupleHasExternal(tuple))
			oids = lappend_oid(oids, DatumGetObjectId(heap_getattr(tuple, 1, RelationGetDescr(relation), &is_null)));
	}
	systable_endscan(scan);
	table_close(relation, AccessShareLock);
	return oids;
}

/* Whether the database exists, and whether its row has a value in a TOAST table */
static bool
find_database(Oid database, bool *is_toasted)
{
	Relation	relation = table_open(DatabaseRelationId, NoLock);
	SysScanDesc scan = systable_beginscan(relation, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	tuple;
	bool		exists = false;

	while (!exists && HeapTupleIsValid(tuple = systable_getnext(scan)))
	{
		exists = ((Form_pg_database) GETSTRUCT(tuple))->oid == database;
		*is_toasted = HeapTupleHasExternal(tuple);
	}
	systable_endscan(scan);
	table_close(relation, NoLock);
	return exists;
}

/*
 * The proxy disconnects the idle listeners of all other roles, and leaves their
 * new listeners on their backends.  That applies to every role if the
 * database's privileges are in a TOAST table, which this process cannot open.
 */
static void
put_roles(Oid database)
{
	static TimestampTz next_expiry = DT_NOEND;
	StringInfoData message;
	List	   *roles;
	bool		is_toasted = false;

	/* A password expires without a change of the catalog. */
	if (next_expiry < GetCurrentTimestamp())
		roles_changed = true;
	if (!roles_changed || !ConditionalLockRelationOid(DatabaseRelationId, AccessShareLock) ||
		!ConditionalLockRelationOid(AuthMemRelationId, AccessShareLock))
		return;
	roles = changed_oids(AuthIdRelationId, &roles_changed, true);
	if (roles == NIL || !find_database(database, &is_toasted))
		return;
	if (is_toasted)
		roles = NIL;
	next_expiry = DT_NOEND;
	pq_beginmessage(&message, 'r');
	foreach_oid(role, roles)
	{
		TimestampTz expiry = session_login_expiry(role);

		if (!session_login_is_permitted(role, database))
			continue;
		pq_sendint32(&message, session_login_id(role));
		next_expiry = Min(next_expiry, expiry);
	}
	put(&message);
}

/* Sends what is committed by now.  No snapshot waits for the proxy. */
static void
send_committed(Oid database)
{
	bool		has_more = true;

	while (has_more)
	{
		StringInfoData message;
		List	   *databases;
		bool		is_gone;

		StartTransactionCommand();
		XactIsoLevel = XACT_READ_COMMITTED;
		put_roles(database);
		has_more = listen_queue_read(put_notification);
		pq_beginmessage(&message, 'p');
		pq_sendint64(&message, listen_queue_position());
		put(&message);
		databases = has_more ? NIL : changed_oids(DatabaseRelationId, &databases_changed, false);
		is_gone = databases != NIL && !list_member_oid(databases, database);
		CommitTransactionCommand();
		if (is_gone)
			send_and_exit('g');
		send_all();
		CHECK_FOR_INTERRUPTS();
	}
}

/* But for senders of WAL, which end only after this process. */
static bool
has_sessions(Oid database)
{
	for (int i = 0; i < MaxBackends - max_wal_senders; i++)
	{
		volatile PGPROC *process = GetPGProcByNumber(i);

		if (process->pid != 0 && process->databaseId == database)
			return true;
	}
	return false;
}

static void
feed(Oid database, uint64 heard_term, ListenPosition heard)
{
	uint64		term = strtou64(ogel_term, NULL, 10);
	StringInfoData message;

	activity_mark_internal();
	listen_queue_enter(database, heard_term == 0 ? LISTEN_FROM_NOW : heard_term == term ? heard : 0);
	pq_beginmessage(&message, PqMsg_AuthenticationRequest);
	pq_sendint32(&message, AUTH_REQ_OK);
	put(&message);
	pq_beginmessage(&message, 'b');
	pq_sendint64(&message, term);
	pq_sendint64(&message, listen_queue_position());
	pq_sendbytes(&message, ogel_timeline, strlen(ogel_timeline) + 1);
	put(&message);
	send_all();
	while (!server_stops)
	{
		/* Waits for a page or for the proxy reset the latch, but not this. */
		notifyInterruptPending = false;
		send_committed(database);
		if (!server_stops)
			wait_for(0, notifyInterruptPending ? 0 : HEARTBEAT_MS);
	}
	/* Sessions are told to end, and some may commit first (hazard H74). */
	while (has_sessions(database))
		wait_for(0, 1);
	send_committed(database);
	send_and_exit('e');
}

static void
admit(Port *port)
{
	int			free;

	if (ticket_secret() != NULL)
		session_ask_for_secret(port, FEED);
	else if (port->hba == NULL || port->hba->auth_method != uaTrust)
		ereport(FATAL,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("\"%s\" is for proxies only", FEED),
				 errhint("Use LISTEN.")));
	if (am_walsender || RecoveryInProgress())
		ereport(FATAL,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("notifications are not available on a replica or in a replication connection")));
	/* Clients that wait for their feed may have all other connections. */
	if (!HaveNFreeProcs(Max(SuperuserReservedConnections - 1, 0), &free))
		ereport(FATAL,
				(errcode(ERRCODE_TOO_MANY_CONNECTIONS),
				 errmsg("the remaining connections are reserved for superusers")));
}

static void
authenticated(Port *port, int status)
{
	struct sigaction action = {.sa_sigaction = on_terminate,.sa_flags = SA_SIGINFO | SA_RESTART};
	Oid			database;
	uint64		term;
	uint64		position;

	if (next_hook)
		next_hook(port, status);
	if (wanted == NULL)
		return;
	if (own_family != AF_UNSPEC)
	{
		port->raddr.addr.ss_family = own_family;
		client_address_changed();
	}
	if (status != STATUS_OK)
		return;
	admit(port);
	if (sscanf(wanted, "%u " UINT64_FORMAT " " UINT64_FORMAT, &database, &term, &position) != 3)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("\"%s\" must contain a numeric database OID, term and position", FEED)));
	disable_timeout(STATEMENT_TIMEOUT, false);	/* that of the login */
	initialize_acl();			/* opens a catalog, so it needs the
								 * transaction */
	CommitTransactionCommand();
	TransactionTimeout = 0;
	whereToSendOutput = DestNone;
	set_ps_display("sending notifications");
	CacheRegisterSyscacheCallback(DATABASEOID, on_catalog_change, PointerGetDatum(&databases_changed));
	CacheRegisterSyscacheCallback(AUTHOID, on_catalog_change, PointerGetDatum(&roles_changed));
	CacheRegisterSyscacheCallback(AUTHMEMROLEMEM, on_catalog_change, PointerGetDatum(&roles_changed));
	CacheRegisterSyscacheCallback(DATABASEOID, on_catalog_change, PointerGetDatum(&roles_changed));
	sigaction(SIGTERM, &action, NULL);
	feed(database, term, position);
}

/* Who will be asked for the secret passes by the line for local connections. */
static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	if (MyProcPort == NULL)
		return;
	wanted = session_take_option(MyProcPort, FEED);
	/* With a ticket, it passes there already. */
	if (wanted == NULL || ticket_secret() == NULL || MyProcPort->raddr.addr.ss_family == AF_UNIX)
		return;
	own_family = MyProcPort->raddr.addr.ss_family;
	MyProcPort->raddr.addr.ss_family = AF_UNIX;
}

void
listen_feed_install(void)
{
	listen_queue_install();
	next_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}
