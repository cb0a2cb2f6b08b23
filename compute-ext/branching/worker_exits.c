/*-------------------------------------------------------------------------
 *
 * worker_exits.c
 *	  Records each failure of an extension's background worker.
 *
 * The postmaster restarts such a worker indefinitely, and only logs that.  The
 * host reads this record, and reports a worker that keeps exiting
 * (compute/host/src/extensions/workers.rs).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <fcntl.h>
#include <time.h>
#include <unistd.h>

#include "common/file_perm.h"
#include "extension_workers.h"
#include "storage/ipc.h"
#include "storage/smgr.h"
#include "worker_exits.h"

/* Each line is "exit UNIX_TIME SECONDS_RUN SECONDS_UNTIL_RESTART NAME". */
#define EXITS_FILE		"ogel_worker_exits"
#define MAX_FILE_BYTES	(1024 * 1024)

static smgr_init_hook_type next_init_hook = NULL;
static time_t started_at;

static void
record_exit(int code, Datum arg)
{
	char		line[BGW_MAXLEN + 80];
	time_t		now = time(NULL);
	int			length;
	int			file;

	if (code == 0)
		return;
	length = snprintf(line, sizeof(line), "exit %ld %ld %d %s\n", (long) now, (long) Max(now - started_at, 0),
					  Max(MyBgworkerEntry->bgw_restart_time, 0), MyBgworkerEntry->bgw_name);
	file = open(EXITS_FILE, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, pg_file_create_mode);
	if (file < 0 || (lseek(file, 0, SEEK_END) > MAX_FILE_BYTES && ftruncate(file, 0) != 0) ||
		write(file, line, length) != length)
		ereport(LOG,
				(errcode_for_file_access(),
				 errmsg("could not write file \"%s\": %m", EXITS_FILE)));
	if (file >= 0)
		close(file);
}

static void
process_started(void)
{
	if (next_init_hook)
		next_init_hook();
	if (MyBgworkerEntry == NULL || !is_extension_worker(MyBgworkerEntry))
		return;
	started_at = time(NULL);
	on_proc_exit(record_exit, 0);
}

void
worker_exits_install(void)
{
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}
