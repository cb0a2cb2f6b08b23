/*-------------------------------------------------------------------------
 *
 * spill_files.c
 *	  Deletes the spill files of a logical decoding that has ended abruptly.
 *
 * After an error or a disconnection, PostgreSQL keeps these files until the
 * slot is decoded again.  They would count toward the compute's disk limit,
 * although no process could be canceled to free them.
 *
 * Only the process that holds the slot may delete them: a decoder skips the
 * changes of a missing file without an error.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <dirent.h>
#include <unistd.h>

#include "libpq/auth.h"
#include "replication/slot.h"
#include "spill_files.h"
#include "storage/ipc.h"

#define SPILL_PREFIX	"xid-"

static ClientAuthentication_hook_type next_authentication_hook = NULL;
static emit_log_hook_type next_emit_log_hook = NULL;

/* Raises nothing, because an error may be in progress. */
static void
delete_spill_files(void)
{
	char		path[MAXPGPATH];
	DIR		   *directory;
	struct dirent *entry;

	if (MyReplicationSlot == NULL || !SlotIsLogical(MyReplicationSlot))
		return;
	snprintf(path, sizeof(path), "pg_replslot/%s", NameStr(MyReplicationSlot->data.name));
	if ((directory = opendir(path)) == NULL)
		return;
	while ((entry = readdir(directory)) != NULL)
	{
		if (strncmp(entry->d_name, SPILL_PREFIX, strlen(SPILL_PREFIX)) == 0)
			(void) unlinkat(dirfd(directory), entry->d_name, 0);
	}
	closedir(directory);
}

/* An error is reported after it has ended the command, and before the slot is released. */
static void
delete_after_error(ErrorData *edata)
{
	/*
	 * First, because the supervisor withdraws its explanation once the space
	 * is free.
	 */
	if (next_emit_log_hook)
		next_emit_log_hook(edata);
	if (edata->elevel == ERROR)
		delete_spill_files();
}

static void
delete_at_exit(int code, Datum arg)
{
	delete_spill_files();
}

/* Exit callbacks run in reverse order, so this one precedes the release of the slot. */
static void
authenticated(Port *port, int status)
{
	if (next_authentication_hook)
		next_authentication_hook(port, status);
	before_shmem_exit(delete_at_exit, (Datum) 0);
}

void
spill_files_install(void)
{
	next_authentication_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
	next_emit_log_hook = emit_log_hook;
	emit_log_hook = delete_after_error;
}
