/*-------------------------------------------------------------------------
 *
 * supervisor.c
 *	  What belongs to the server's supervisor alone.
 *
 * Nothing is committed while the supervisor cannot read the WAL, so nothing
 * that clients do may keep it out:
 *
 *	- its sessions are the bootstrap superuser's, whatever has become of the
 *	  role "postgres".  It is known by a user name that it gives over the
 *	  local socket, whose folder only it and this server can enter;
 *	- its slot can be used, moved and dropped by nobody else.  Whoever had it
 *	  would acknowledge commits that no quorum has;
 *	- while it is not connected, one connection for replication is kept free.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <sys/socket.h>

#include "libpq/auth.h"
#include "miscadmin.h"
#include "replication/slot.h"
#include "replication/syncrep.h"
#include "replication/walsender.h"
#include "storage/proc.h"
#include "storage/smgr.h"
#include "storage/spin.h"
#include "supervisor.h"

/* Also in compute/src/postgres/mod.rs */
#define SUPERVISOR	"ogel supervisor"

static ClientAuthentication_hook_type next_hook = NULL;
static smgr_init_hook_type next_init_hook = NULL;

static bool
supervisor_is_connected(void)
{
	ReplicationSlot *slot = SearchNamedReplicationSlot(quorum_slot_name, true);
	bool		active;

	if (slot == NULL)
		return false;
	SpinLockAcquire(&slot->mutex);
	active = slot->active_pid != 0;
	SpinLockRelease(&slot->mutex);
	return active;
}

/*
 * This walsender has its place already.  The list is read without its lock:
 * whoever has taken the last place sees that.
 */
static void
leave_a_connection(void)
{
	if (dlist_is_empty(&ProcGlobal->walsenderFreeProcs) && !supervisor_is_connected())
		ereport(FATAL,
				(errcode(ERRCODE_TOO_MANY_CONNECTIONS),
				 errmsg("the last connection for replication is reserved for the server's supervisor"),
				 errhint("Increase \"%s\".", "max_wal_senders")));
}

static void
authenticated(Port *port, int status)
{
	if (next_hook)
		next_hook(port, status);
	if (status != STATUS_OK)
		return;
	/* The supervisor streams without a database, and queries with one. */
	if (am_walsender && (!supervisor_session || am_db_walsender))
		leave_a_connection();
}

/*
 * Before authentication, which would read pg_authid: whoever commits may have
 * locked it, and waits for the supervisor.
 */
static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	supervisor_session = MyProcPort != NULL && MyProcPort->laddr.addr.ss_family == AF_UNIX &&
		strcmp(MyProcPort->user_name, SUPERVISOR) == 0;
}

static void
slot_acquired(const char *name)
{
	if (!supervisor_session && strcmp(name, quorum_slot_name) == 0)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_IN_USE),
				 errmsg("replication slot \"%s\" belongs to the server's supervisor", name),
				 errdetail("The slot streams commits to the safekeepers."),
				 errhint("Use a different slot name.")));
}

void
supervisor_install(void)
{
	next_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
	slot_acquire_hook = slot_acquired;
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}
