/*-------------------------------------------------------------------------
 *
 * loopback.c
 *	  Keeps dblink, postgres_fdw and subscriptions away from the Unix socket.
 *
 * The socket requires no password.  PostgreSQL closes such a connection of an
 * ordinary role, but only after the new session has applied its startup options
 * as a superuser.  Other branches of the project run as the same system user, so
 * their processes are refused too.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "libpq/auth.h"
#include "loopback.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "storage/procarray.h"

static ClientAuthentication_hook_type next_hook = NULL;
static pid_t supervisor_pid;

/* A process that has exited meanwhile may have been one. */
static bool
may_be_postgres(pid_t pid)
{
	char		name[32] = "";
	int			file = open(psprintf("/proc/%d/comm", pid), O_RDONLY | O_CLOEXEC);
	bool		is_known = file >= 0 && read(file, name, sizeof(name) - 1) > 0;

	if (file >= 0)
		close(file);
	return !is_known || strcmp(name, "postgres\n") == 0;
}

static bool
is_superuser_session(pid_t pid)
{
	PGPROC	   *process;
	Oid			role;

	LWLockAcquire(ProcArrayLock, LW_SHARED);
	process = BackendPidGetProcWithLock(pid);
	role = process != NULL ? process->roleId : InvalidOid;
	LWLockRelease(ProcArrayLock);
	/* An upgrade runs the functions of owners in a superuser's session. */
	return OidIsValid(role) && !IsBinaryUpgrade && superuser_arg(role);
}

static void
authenticated(Port *port, int status)
{
	struct ucred peer;
	socklen_t	size = sizeof(peer);

	if (next_hook)
		next_hook(port, status);
	if (status != STATUS_OK || port->laddr.addr.ss_family != AF_UNIX)
		return;
	if (getsockopt(port->sock, SOL_SOCKET, SO_PEERCRED, &peer, &size) != 0)
		ereport(FATAL, (errcode_for_socket_access(), errmsg("could not identify the client process: %m")));

	/* /proc can hide the supervisor, which is the postmaster's parent. */
	if (peer.uid == geteuid() && peer.pid != supervisor_pid && may_be_postgres(peer.pid) && !is_superuser_session(peer.pid))
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("only superusers may connect to the Unix-domain socket from SQL"),
				 errhint("Connect over TCP, with a password.")));
}

void
loopback_install(void)
{
	supervisor_pid = getppid();
	next_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
}
