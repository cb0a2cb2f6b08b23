/*-------------------------------------------------------------------------
 *
 * unlogged_tables.c
 *	  Preserves unlogged tables across a clean stop (hazard H19).
 *
 * A stop logs an archive of their pages, and then a manifest that makes it valid.
 * The next server of the same timeline extracts it.  A crash of that server must
 * empty the tables instead of reverting them, so no process can use a database
 * until a quorum has the record that deletes the archive.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>
#include <unistd.h>

#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "aux_file.h"
#include "guc.h"
#include "miscadmin.h"
#include "replication/syncrep.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "shutdown_checkpoint.h"
#include "storage/fd.h"
#include "storage/pmsignal.h"
#include "storage/shmem.h"
#include "unlogged_archive.h"
#include "unlogged_files.h"
#include "unlogged_tables.h"
#include "utils/guc.h"

#define MANIFEST_PATH		UNLOGGED_DIRECTORY "/manifest"
#define MANIFEST_VERSION	1

/* Also in pageserver/src/upgrade/unlogged.rs */
typedef struct Manifest
{
	uint32		version;
	uint32		nparts;
	char		timeline[32];
	uint64		next_xid;		/* reveals writes by an earlier release, which
								 * ignores the archive */
	XLogRecPtr	unlogged_lsn;	/* GiST pages hold values of this counter */
} Manifest;

static int	limit_mb;
static char *shown_size;

/* In shared memory; NULL if the server started without an archive */
static volatile bool *is_deleted = NULL;

static uint64
total_bytes(List *relations)
{
	uint64		blocks = 0;

	foreach_ptr(RelFileLocator, relation, relations)
	{
		for (int fork = MAIN_FORKNUM; fork < INIT_FORKNUM; fork++)
			blocks += unlogged_blocks(*relation, fork);
	}
	return blocks * BLCKSZ;
}

static const char *
show_size(void)
{
	return IsTransactionState() ? psprintf(UINT64_FORMAT, total_bytes(unlogged_relations())) : "";
}

void
unlogged_tables_define(void)
{
	DefineCustomIntVariable("ogel.unlogged_save_limit",
							"Largest total size of unlogged tables and their indexes with which an idle compute is suspended.",
							"Every shutdown saves them, whatever their size.  0 empties them at each start instead, and prevents no suspension.",
							&limit_mb, 128, 0, INT_MAX, PGC_SIGHUP, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomStringVariable("ogel.unlogged_bytes",
							   "Shows the total size of unlogged tables and their indexes.",
							   NULL, &shown_size, "", PGC_INTERNAL, GUC_NO_SHOW_ALL | GUC_SUPERUSER_ONLY,
							   NULL, NULL, show_size);
}

static XLogRecPtr
log_deletion(void)
{
	DIR		   *directory = AllocateDir(UNLOGGED_DIRECTORY);
	struct dirent *entry;
	StringInfoData record;

	aux_files_begin(&record);
	while ((entry = ReadDir(directory, UNLOGGED_DIRECTORY)) != NULL)
	{
		if (entry->d_name[0] != '.')
			aux_files_remove(&record, psprintf(UNLOGGED_DIRECTORY "/%s", entry->d_name));
	}
	FreeDir(directory);
	return aux_files_log(&record);
}

/*
 * Connecting to a database commits a transaction.  The supervisor is exempt,
 * because it may not be streaming WAL yet; its writes advance the next XID.
 */
static void
delete_before_first_use(XactEvent event, void *arg)
{
	XLogRecPtr	lsn;

	if (event != XACT_EVENT_PRE_COMMIT || *is_deleted || !OidIsValid(MyDatabaseId) || supervisor_session)
		return;
	lsn = log_deletion();
	XLogFlush(lsn);
	HOLD_INTERRUPTS();
	SyncRepWaitForLSN(lsn, false);
	RESUME_INTERRUPTS();
	CHECK_FOR_INTERRUPTS();
	*is_deleted = true;
}

/* Runs in the postmaster, before the startup process reads the control data. */
void
unlogged_tables_shmem_init(void)
{
	ControlFileData *control = shared_control_file();
	StringInfoData content;
	Manifest   *manifest;

	if (ogel_follows || access(UNLOGGED_DIRECTORY, F_OK) != 0)
		return;
	is_deleted = ShmemAlloc(sizeof(bool));
	*is_deleted = false;
	RegisterXactCallback(delete_before_first_use, NULL);

	if (limit_mb == 0 || !aux_files_read(MANIFEST_PATH, &content) || content.len != sizeof(Manifest))
		return;
	manifest = (Manifest *) content.data;
	if (manifest->version != MANIFEST_VERSION || manifest->next_xid != control->checkPointCopy.nextXid.value ||
		strncmp(manifest->timeline, ogel_timeline, sizeof(manifest->timeline)) != 0)
		return;
	unlogged_archive_extract(manifest->nparts);
	control->unloggedLSN = manifest->unlogged_lsn;
}

/* Replication connections outlive other sessions, and can run SQL while they do not stream. */
static void
end_replication_sessions(void)
{
	for (int i = 0; i < max_wal_senders; i++)
	{
		volatile WalSnd *sender = &WalSndCtl->walsnds[i];
		pid_t		pid = sender->pid;

		if (pid == 0 || sender->kind != REPLICATION_KIND_LOGICAL || sender->state != WALSNDSTATE_STARTUP)
			continue;
		(void) kill(pid, SIGTERM);
		while (sender->pid == pid && PostmasterIsAlive())
			pg_usleep(1000);
	}
}

/* Returns false if rows may be lost. */
bool
unlogged_tables_save(bool is_alone)
{
	List	   *relations = unlogged_relations();
	Manifest	manifest = {MANIFEST_VERSION};
	StringInfoData record;

	if (is_deleted != NULL && !*is_deleted)
		(void) log_deletion();
	if (limit_mb == 0 || relations == NIL)
		return !unlogged_archive_is_needed(relations);
	if (!is_alone)
	{
		ereport(WARNING,
				(errmsg("unlogged tables will be empty at the next start"),
				 errdetail("A background worker has not exited, and may still change them.")));
		return false;
	}
	end_replication_sessions();
	manifest.next_xid = ReadNextFullTransactionId().value;
	manifest.unlogged_lsn = GetFakeLSNForUnloggedRel();
	memcpy(manifest.timeline, ogel_timeline, sizeof(manifest.timeline));
	if ((manifest.nparts = unlogged_archive_write(relations)) == 0)
		return true;
	aux_files_begin(&record);
	aux_files_put_raw(&record, MANIFEST_PATH, (char *) &manifest, sizeof(manifest));
	aux_files_log(&record);
	return true;
}
