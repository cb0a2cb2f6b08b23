/*-------------------------------------------------------------------------
 *
 * first_database.c
 *	  The database that the first client will probably ask for.
 *
 * The first connection to a database builds the descriptions of its catalogs,
 * and leaves them in a file for all later ones.  The client that has woken the
 * server is let in when the supervisor's stream of WAL runs.  Meanwhile a worker
 * connects to the database that the server before has worked with most, runs
 * nothing, and ends.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>
#include <unistd.h>

#include "catalog/pg_tablespace_d.h"
#include "common/relpath.h"
#include "first_database.h"
#include "hot_pages.h"
#include "postmaster/bgworker.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"

PGDLLEXPORT void first_database_main(Datum arg);

void
first_database_prepare(void)
{
	Oid			database = hot_pages_database();
	BackgroundWorker worker = {0};

	/* it may have been dropped since the list was made */
	if (!OidIsValid(database) ||
		access(GetDatabasePath(database, DEFAULTTABLESPACE_OID), F_OK) != 0)
		return;
	worker.bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION;
	worker.bgw_start_time = BgWorkerStart_RecoveryFinished;
	worker.bgw_restart_time = BGW_NEVER_RESTART;
	worker.bgw_main_arg = ObjectIdGetDatum(database);
	strlcpy(worker.bgw_library_name, "ogel", sizeof(worker.bgw_library_name));
	strlcpy(worker.bgw_function_name, "first_database_main", sizeof(worker.bgw_function_name));
	strlcpy(worker.bgw_name, "ogel catalog loader", sizeof(worker.bgw_name));
	strlcpy(worker.bgw_type, "ogel catalog loader", sizeof(worker.bgw_type));
	/* without a free place for it the first client does that work */
	(void) RegisterDynamicBackgroundWorker(&worker, NULL);
}

void
first_database_main(Datum arg)
{
	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnectionByOid(DatumGetObjectId(arg), InvalidOid,
											  BGWORKER_BYPASS_ALLOWCONN);
	proc_exit(0);
}
