/*-------------------------------------------------------------------------
 *
 * state_keeper.c
 *	  The process that saves what pages and WAL do not hold.
 *
 * PostgreSQL writes statistics, free space, sequences and the positions of
 * slots to files at or after its shutdown checkpoint, where no WAL may follow
 * (hazard H20).  Here all of it goes into the WAL before: this background
 * worker is told to end together with the sessions, waits until they are
 * gone, saves, and ends; the postmaster waits for it before it orders the
 * shutdown checkpoint.  It works the same whoever stops the server.
 *
 * Statistics and free space are also saved now and then, for a server that
 * is not stopped but killed.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <unistd.h>

#include "access/xlog.h"
#include "activity.h"
#include "aux_file.h"
#include "file_cache.h"
#include "first_database.h"
#include "fmgr.h"
#include "guc.h"
#include "hot_pages.h"
#include "kept_cache.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "page_address.h"
#include "pgstat.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "publish.h"
#include "replication/slot.h"
#include "slot_state.h"
#include "state_keeper.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/smgr.h"
#include "unlogged_sequence.h"
#include "unlogged_state.h"
#include "unlogged_tables.h"
#include "utils/backend_status.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/pgstat_internal.h"
#include "utils/resowner.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#define STATEMENTS_FILE		PGSTAT_STAT_PERMANENT_DIRECTORY "/pg_stat_statements.stat"

#define POLL_INTERVAL_MS	10

/* Other workers than sessions may wait for something else */
#define WORKERS_PATIENCE_MS	5000

PGDLLEXPORT void state_keeper_main(Datum arg);

PG_FUNCTION_INFO_V1(ogel_remove_saved_statements);

/* The last record that says that something has happened, as of the last save */
static XLogRecPtr saved_up_to = InvalidXLogRecPtr;

static void
save_file(const char *path)
{
	StringInfoData content;
	StringInfoData record;

	if (!aux_files_read(path, &content))
		return;
	aux_files_begin(&record);
	aux_files_put(&record, path, content.data, content.len);
	aux_files_log(&record);
	pfree(content.data);
}

/* The checkpointer writes the file again when the server stops. */
static void
save_statistics(void)
{
	pgstat_before_server_shutdown(0, (Datum) 0);
	pgStatLocal.shmem->is_shutdown = false;
	save_file(PGSTAT_STAT_PERMANENT_FILENAME);
}

static void
save_statements(void)
{
	void	  **dump = find_rendezvous_variable("pg_stat_statements_dump");

	if (*dump == NULL)
		return;
	((void (*) (int, Datum)) *dump) (0, (Datum) 0);
	save_file(STATEMENTS_FILE);
}

/* Removes the saved statements, which replicas and a start after a crash would load.  Called by redaction.rs. */
Datum
ogel_remove_saved_statements(PG_FUNCTION_ARGS)
{
	StringInfoData record;

	aux_files_begin(&record);
	aux_files_remove(&record, STATEMENTS_FILE);
	XLogFlush(aux_files_log(&record));
	PG_RETURN_VOID();
}

/*
 * A server in which nothing has happened writes nothing.  What is saved leaves
 * this server when it is flushed, for which nobody else may have a reason.
 */
static void
save_now_and_then(void)
{
	if (GetLastImportantRecPtr() == saved_up_to)
		return;
	save_statistics();
	free_space_log();
	file_cache_drop_relations_now();
	smgrdestroyall();
	saved_up_to = GetLastImportantRecPtr();
	XLogFlush(lsn_insert_position());
}

static void
count_others(int *sessions, int *workers)
{
	int			count;

	*sessions = *workers = 0;
	pgstat_clear_backend_activity_snapshot();
	count = pgstat_fetch_stat_numbackends();
	for (int i = 1; i <= count; i++)
	{
		PgBackendStatus *status = &pgstat_get_local_beentry_by_index(i)->backendStatus;

		if (status->st_procpid == 0 || status->st_procpid == MyProcPid)
			continue;
		if (status->st_backendType == B_BACKEND || status->st_backendType == B_AUTOVAC_WORKER)
			(*sessions)++;
		else if (status->st_backendType == B_BG_WORKER)
			(*workers)++;
	}
}

/* False when some worker stays that may change things. */
static bool
wait_until_alone(uint32 wait_event)
{
	TimestampTz since = GetCurrentTimestamp();
	int			sessions;
	int			workers;

	for (;;)
	{
		count_others(&sessions, &workers);
		if (sessions == 0 && workers == 0)
			return true;
		if (sessions == 0 &&
			TimestampDifferenceExceeds(since, GetCurrentTimestamp(), WORKERS_PATIENCE_MS))
			return false;
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH,
						 POLL_INTERVAL_MS, wait_event);
		ResetLatch(MyLatch);
	}
}

static void
save_before_stop(uint32 wait_event)
{
	bool		alone = wait_until_alone(wait_event);

	CheckPointReplicationSlots(true);
	free_space_log();
	if (alone)
	{
		sequences_log();
		save_statements();
	}
	unlogged_sequences_save();
	hot_pages_log();
	save_statistics();

	/*
	 * For the supervisor: without the file, pooled sessions end with this
	 * server.
	 */
	if (unlogged_tables_save(alone))
		(void) close(BasicOpenFile("ogel_unlogged_saved", O_CREAT | O_WRONLY));
	/* A blocked WAL sender can prevent the shutdown checkpoint. */
	XLogFlush(lsn_insert_position());
}

void
state_keeper_main(Datum arg)
{
	uint32		wait_event = WaitEventExtensionNew("OgelStateKeeper");
	MemoryContext context = AllocSetContextCreate(TopMemoryContext, "ogel state keeper",
												  ALLOCSET_DEFAULT_SIZES);
	TimestampTz saved_at;

	pqsignal(SIGTERM, SignalHandlerForShutdownRequest);
	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	BackgroundWorkerUnblockSignals();
	/* the end of the server must not wait until storage has caught up */
	wal_interrupt_at = PG_UINT64_MAX;

	CurrentResourceOwner = ResourceOwnerCreate(NULL, "ogel state keeper");
	MemoryContextSwitchTo(context);
	first_database_prepare();
	activity_serve();
	slot_state_keep_lost();
	publish_let_slots_move();
	saved_up_to = GetLastImportantRecPtr();
	saved_at = GetCurrentTimestamp();

	while (!ShutdownRequestPending)
	{
		TimestampTz due = TimestampTzPlusSeconds(saved_at, ogel_state_save_interval);
		long		cache_due_ms = kept_cache_save_ahead();

		page_address_keep();
		hot_pages_begin_if_due();
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH,
						 Min(TimestampDifferenceMilliseconds(GetCurrentTimestamp(), due), cache_due_ms), wait_event);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
		if (ConfigReloadPending)
		{
			ConfigReloadPending = false;
			ProcessConfigFile(PGC_SIGHUP);
		}
		if (!ShutdownRequestPending && GetCurrentTimestamp() >= due)
		{
			publish_bound_slots();
			save_now_and_then();
			saved_at = GetCurrentTimestamp();
		}
		MemoryContextReset(context);
	}
	save_before_stop(wait_event);
	proc_exit(0);
}

void
state_keeper_register(void)
{
	BackgroundWorker worker = {0};

	worker.bgw_flags = BGWORKER_SHMEM_ACCESS;
	worker.bgw_start_time = BgWorkerStart_RecoveryFinished;
	worker.bgw_restart_time = 5;
	strlcpy(worker.bgw_library_name, "ogel", sizeof(worker.bgw_library_name));
	strlcpy(worker.bgw_function_name, "state_keeper_main", sizeof(worker.bgw_function_name));
	strlcpy(worker.bgw_name, "ogel state keeper", sizeof(worker.bgw_name));
	strlcpy(worker.bgw_type, "ogel state keeper", sizeof(worker.bgw_type));
	RegisterBackgroundWorker(&worker);
}
