/*-------------------------------------------------------------------------
 *
 * activity.c
 *	  Snapshots of all sessions, for the activity history.
 *
 * The supervisor connects to a Unix socket once a second, and receives one
 * snapshot.  libs/activity/src/snapshot.rs describes and parses it.
 *
 * Sampling must work during an incident (hazard G1).  A thread of the state
 * keeper serves the socket, so it needs no connection and no worker slot, and
 * continues while that process waits for storage.  The thread only reads shared
 * memory.  It takes no lock, and must not call palloc() or ereport().  It cannot
 * read the catalogs, so each session publishes its names when it logs in.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <pthread.h>
#include <signal.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "activity.h"
#include "counters.h"
#include "libpq/auth.h"
#include "lock_blockers.h"
#include "miscadmin.h"
#include "postmaster/postmaster.h"
#include "storage/shmem.h"
#include "storage/smgr.h"
#include "utils/backend_status.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"
#include "waits.h"

/* Also in compute/http/src/activity/sampler.rs */
#define SOCKET_NAME		".s.activity"
#define FIELD			"\x1f"
#define MAX_TEXT_BYTES	1024
/* Marks a statement that is cut short: an ellipsis in UTF-8. */
#define CUT				"\xe2\x80\xa6"
#define MAX_RECORD_BYTES	(MAX_TEXT_BYTES + 1024)
#define STACK_BYTES		(256 * 1024)
#define WAIT_CLASS_MASK	0xFF000000

/* By process number */
typedef struct Login
{
	int			pid;
	bool		is_internal;
	char		database[NAMEDATALEN];
	char		role[NAMEDATALEN];
} Login;

/* A consistent copy of a process's entry in pg_stat_activity */
typedef struct Status
{
	PgBackendStatus entry;
	char		application[NAMEDATALEN];
	char		text[MAX_TEXT_BYTES];
} Status;

typedef struct Output
{
	int			socket;			/* -1 after a failure */
	size_t		length;
	char		bytes[8 * MAX_RECORD_BYTES];
} Output;

static Login *logins = NULL;
static ClientAuthentication_hook_type next_authentication_hook = NULL;
static smgr_init_hook_type next_init_hook = NULL;

/* Set before the thread starts */
static PgBackendStatus *statuses;
static int	listener;

/* Looking up the name of an extension's wait event takes a lock. */
static struct
{
	uint32		event;
	const char *name;
}			own_events[NWAIT_KINDS + 2];

Size
activity_shmem_size(void)
{
	return mul_size(MaxBackends, sizeof(Login));
}

/* New shared memory is zeroed, and unused entries stay untouched. */
void
activity_shmem_init(void)
{
	bool		found;

	logins = ShmemInitStruct("ogel logins", activity_shmem_size(), &found);
}

static Login *
own_login(void)
{
	return MyProcNumber >= 0 && MyProcNumber < MaxBackends ? &logins[MyProcNumber] : NULL;
}

void
activity_mark_internal(void)
{
	if (own_login() != NULL)
		own_login()->is_internal = true;
}

static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	if (own_login() != NULL)
		*own_login() = (Login)
	{
		.pid = MyProcPid,.is_internal = supervisor_session
	};
}

/* The names of a failed login are arbitrary text, and are not published. */
static void
authenticated(Port *port, int status)
{
	if (next_authentication_hook)
		next_authentication_hook(port, status);
	if (status != STATUS_OK || own_login() == NULL)
		return;
	strlcpy(own_login()->database, port->database_name, NAMEDATALEN);
	strlcpy(own_login()->role, port->user_name, NAMEDATALEN);
}

void
activity_install(void)
{
	next_authentication_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}

static void
flush(Output *out)
{
	for (size_t sent = 0; out->socket >= 0 && sent < out->length;)
	{
		ssize_t		count = send(out->socket, out->bytes + sent, out->length - sent, MSG_NOSIGNAL);

		if (count > 0)
			sent += count;
		else
			out->socket = -1;
	}
	out->length = 0;
}

static void put_record(Output *out, const char *format,...) pg_attribute_printf(2, 3);

/* A record ends with a zero byte. */
static void
put_record(Output *out, const char *format,...)
{
	va_list		arguments;
	int			length;

	if (sizeof(out->bytes) - out->length < MAX_RECORD_BYTES)
		flush(out);
	va_start(arguments, format);
	length = vsnprintf(out->bytes + out->length, MAX_RECORD_BYTES, format, arguments);
	va_end(arguments);
	out->length += Min(Max(length, 0), MAX_RECORD_BYTES - 1) + 1;
}

/* The source can change meanwhile, and can contain the field separator. */
static void
copy_name(char *to, const char *from)
{
	memcpy(to, from, NAMEDATALEN);
	to[NAMEDATALEN - 1] = '\0';
	for (; *to != '\0'; to++)
	{
		if (*to == FIELD[0])
			*to = '?';
	}
}

/* Returns false if the entry keeps changing. */
static bool
read_status(int number, Status *status)
{
	volatile PgBackendStatus *entry = &statuses[number];
	size_t		text_bytes = Min(pgstat_track_activity_query_size, MAX_TEXT_BYTES) - 1;

	for (int tries = 0; tries < 100; tries++)
	{
		int			before;
		int			after;

		pgstat_begin_read_activity(entry, before);
		memcpy(&status->entry, unvolatize(PgBackendStatus *, entry), sizeof(status->entry));
		status->application[0] = status->text[0] = status->text[text_bytes] = '\0';
		if (status->entry.st_procpid > 0)
		{
			copy_name(status->application, status->entry.st_appname);
			if (status->entry.st_state != STATE_IDLE)
				strncpy(status->text, status->entry.st_activity_raw, text_bytes);
		}
		pgstat_end_read_activity(entry, after);
		if (pgstat_read_activity_complete(before, after))
			return true;
	}
	return false;
}

/* A worker has no login, and takes its names from clients with the same OIDs. */
static void
find_names(int number, const PgBackendStatus *entry, Login *names)
{
	if (number < MaxConnections)
	{
		copy_name(names->database, logins[number].database);
		copy_name(names->role, logins[number].role);
		return;
	}
	for (int other = 0; other < MaxConnections && (names->database[0] == '\0' || names->role[0] == '\0'); other++)
	{
		if (GetPGProcByNumber(other)->pid == 0 || statuses[other].st_procpid != logins[other].pid ||
			logins[other].is_internal)
			continue;
		if (statuses[other].st_databaseid == entry->st_databaseid)
			copy_name(names->database, logins[other].database);
		if (statuses[other].st_userid == entry->st_userid)
			copy_name(names->role, logins[other].role);
	}
}

static const char *
event_name(uint32 event)
{
	uint32		class = event & WAIT_CLASS_MASK;

	if (event == 0)
		return "";
	if (class != PG_WAIT_EXTENSION && class != PG_WAIT_INJECTIONPOINT)
		return pgstat_get_wait_event(event);
	for (int i = 0; i < lengthof(own_events); i++)
	{
		if (own_events[i].event == event)
			return own_events[i].name;
	}
	return "Extension";
}

static const char *
kind_name(int number, const PgBackendStatus *entry)
{
	if (logins[number].is_internal)
		return "internal";
	if (number < MaxConnections)
		return "client";
	if (entry->st_backendType == B_AUTOVAC_WORKER)
		return "autovacuum";
	return entry->st_backendType == B_BG_WORKER ? "worker" : "internal";
}

static const char *
state_name(const PgBackendStatus *entry)
{
	switch (entry->st_state)
	{
		case STATE_RUNNING:
		case STATE_FASTPATH:
			return "active";
		case STATE_IDLEINTRANSACTION:
		case STATE_IDLEINTRANSACTION_ABORTED:
			return "idle in transaction";
		case STATE_IDLE:
		case STATE_DISABLED:
			return "idle";
		default:
			return "starting";
	}
}

static int64
age_ms(TimestampTz since, TimestampTz now)
{
	return since == 0 || since > now ? 0 : (now - since) / 1000;
}

static RequestCounts
sum_requests(const Counts *counts)
{
	RequestCounts sum = {0};

	for (int kind = 0; kind < NREQUEST_KINDS; kind++)
	{
		sum.pages += counts->requests[kind].pages;
		sum.total_us += counts->requests[kind].total_us;
		for (int bucket = 0; bucket < LATENCY_BUCKETS; bucket++)
			sum.requests += counts->requests[kind].latency[bucket];
	}
	return sum;
}

/*
 * Grows whenever the page server answers this process.  A prefetch has no
 * latency of its own, so the completed waits for one are added.
 */
static uint64
answered_requests(int number, int pid)
{
	Counts		counts;
	int			counted_pid;

	if (!counters_process(number, &counted_pid, &counts) || counted_pid != pid)
		return 0;
	return sum_requests(&counts).requests + counts.waits[WAIT_PREFETCH].waits;
}

static void
put_process(Output *out, int number, TimestampTz now)
{
	PGPROC	   *process = GetPGProcByNumber(number);
	int			pid = *(volatile int *) &process->pid;
	uint32		event = *(volatile uint32 *) &process->wait_event_info;
	bool		waits_for_lock = (event & WAIT_CLASS_MASK) == PG_WAIT_LOCK;
	Status		status;
	Login		names = {0};
	bool		is_cut;

	if (pid == 0 || logins[number].pid != pid || !read_status(number, &status))
		return;

	/* A login that waits for a lock or a page has no entry yet. */
	if (status.entry.st_procpid != pid)
	{
		if (number >= MaxConnections)
			return;
		memset(&status, 0, sizeof(status));
	}
	find_names(number, &status.entry, &names);
	is_cut = strlen(status.text) + 1 >= Min(pgstat_track_activity_query_size, MAX_TEXT_BYTES);
	put_record(out, "%d" FIELD "%s" FIELD "%s" FIELD "%s" FIELD "%s" FIELD INT64_FORMAT FIELD INT64_FORMAT FIELD
			   INT64_FORMAT FIELD INT64_FORMAT FIELD "%d" FIELD UINT64_FORMAT FIELD "%s" FIELD "%s" FIELD "%s" FIELD "%s%s",
			   pid, kind_name(number, &status.entry), state_name(&status.entry),
			   event == 0 ? "" : pgstat_get_wait_event_type(event), event_name(event),
			   (int64) status.entry.st_query_id,
			   age_ms(status.entry.st_xact_start_timestamp, now),
			   age_ms(status.entry.st_state_start_timestamp, now),
			   waits_for_lock ? age_ms((TimestampTz) pg_atomic_read_u64(&process->waitStart), now) : 0,
			   waits_for_lock ? lock_blocker_of(process) : 0,
			   (event & WAIT_CLASS_MASK) == PG_WAIT_EXTENSION ? answered_requests(number, pid) : 0,
			   names.database, names.role, status.application, status.text, is_cut ? CUT : "");
}

static void
put_snapshot(Output *out)
{
	TimestampTz now = GetCurrentTimestamp();
	Counts		counts;
	Longest		longest;
	RequestCounts requests;

	counters_sum(&counts, &longest);
	requests = sum_requests(&counts);
	put_record(out, "%d" FIELD UINT64_FORMAT FIELD UINT64_FORMAT FIELD UINT64_FORMAT FIELD UINT64_FORMAT,
			   MaxConnections - SuperuserReservedConnections - ReservedConnections,
			   counts.file_cache_hits, requests.pages, requests.requests, requests.total_us);
	lock_blockers_reset();
	for (int number = 0; number < MaxBackends && out->socket >= 0; number++)
		put_process(out, number, now);
	put_record(out, "end");
	flush(out);
}

static void *
serve(void *unused)
{
	static const struct timeval timeout = {.tv_sec = 1};
	Output		out;

	for (;;)
	{
		int			client = accept4(listener, NULL, NULL, SOCK_CLOEXEC);

		if (client < 0)
		{
			sleep(1);
			continue;
		}
		(void) setsockopt(client, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof(timeout));
		out.socket = client;
		out.length = 0;
		put_snapshot(&out);
		close(client);
	}
	return NULL;
}

static void
register_own_events(void)
{
	for (int i = 0; i < lengthof(own_events); i++)
	{
		own_events[i].name = i < NWAIT_KINDS ? wait_name(i) : i == NWAIT_KINDS ? WAIT_FILE_CACHE_READ : WAIT_FILE_CACHE_WRITE;
		own_events[i].event = WaitEventExtensionNew(own_events[i].name);
	}
}

/* Returns an error number. */
static int
start_thread(void)
{
	pthread_attr_t attributes;
	pthread_t	thread;
	sigset_t	all;
	sigset_t	before;
	int			error;

	/* The process's signal handlers must run in its main thread. */
	sigfillset(&all);
	pthread_sigmask(SIG_SETMASK, &all, &before);
	pthread_attr_init(&attributes);
	pthread_attr_setstacksize(&attributes, STACK_BYTES);
	pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
	error = pthread_create(&thread, &attributes, serve, NULL);
	pthread_attr_destroy(&attributes);
	pthread_sigmask(SIG_SETMASK, &before, NULL);
	return error;
}

/* After a failure the supervisor gets no samples, and reports that. */
void
activity_serve(void)
{
	struct sockaddr_un address = {.sun_family = AF_UNIX};
	bool		found;

	statuses = ShmemInitStruct("Backend Status Array",
							   mul_size(sizeof(PgBackendStatus), MaxBackends + NUM_AUXILIARY_PROCS), &found);
	register_own_events();
	snprintf(address.sun_path, sizeof(address.sun_path), "%s/%s", Unix_socket_directories, SOCKET_NAME);
	(void) unlink(address.sun_path);
	listener = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (listener < 0 || bind(listener, (struct sockaddr *) &address, sizeof(address)) != 0 ||
		listen(listener, 8) != 0 || (errno = start_thread()) != 0)
	{
		ereport(LOG,
				(errcode_for_socket_access(),
				 errmsg("could not serve activity samples on socket \"%s\": %m", address.sun_path)));
		if (listener >= 0)
			close(listener);
	}
}
