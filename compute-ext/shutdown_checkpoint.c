/*-------------------------------------------------------------------------
 *
 * shutdown_checkpoint.c
 *	  Whether this process is writing the shutdown checkpoint.
 *
 * That checkpoint writes out pages and slots, and PostgreSQL panics if a record
 * was logged meanwhile.  From 18 on the flag that orders it is private to the
 * checkpointer, and ShutdownRequestPending comes only afterwards.  The state in
 * the control file tells in every version.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "catalog/pg_control.h"
#include "miscadmin.h"
#include "shutdown_checkpoint.h"
#include "storage/shmem.h"

static ControlFileData *control_file = NULL;

void
shutdown_checkpoint_shmem_init(void)
{
	bool		found;

	control_file = ShmemInitStruct("Control File", sizeof(ControlFileData), &found);
	if (!found)
		elog(FATAL, "could not find the control file data in shared memory");
}

ControlFileData *
shared_control_file(void)
{
	return control_file;
}

/* No lock: the checkpointer sets that state itself. */
bool
is_in_shutdown_checkpoint(void)
{
	return AmCheckpointerProcess() && control_file->state == DB_SHUTDOWNING;
}

/* Never on a replica, which ends with a restartpoint. */
bool
is_after_shutdown_checkpoint(void)
{
	return AmCheckpointerProcess() && control_file->state == DB_SHUTDOWNED;
}

bool
is_after_shutdown_restartpoint(void)
{
	return AmCheckpointerProcess() && control_file->state == DB_SHUTDOWNED_IN_RECOVERY;
}
