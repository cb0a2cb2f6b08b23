/*-------------------------------------------------------------------------
 *
 * quorum_probe.c
 *	  Lets the supervisor test the quorum before it suspends the server.
 *
 * A quorum that acknowledges a new record accepts WAL, and has every earlier
 * asynchronous commit.  The record is requested with SHOW, which works without
 * a database, and therefore without the page server.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "miscadmin.h"
#include "quorum_probe.h"
#include "storage/standby.h"
#include "utils/guc.h"

static char *shown_lsn;

/* The record of running transactions needs no XID, and logical consumers do not see it. */
static const char *
write_probe(void)
{
	XLogRecPtr	lsn;

	if (!supervisor_session || RecoveryInProgress())
		return "";
	lsn = LogStandbySnapshot();
	XLogFlush(lsn);
	return psprintf("%X/%X", LSN_FORMAT_ARGS(lsn));
}

void
quorum_probe_define(void)
{
	DefineCustomStringVariable("ogel.probe_lsn",
							   "Writes a WAL record for the supervisor, and shows its end.",
							   NULL, &shown_lsn, "", PGC_INTERNAL, GUC_NO_SHOW_ALL | GUC_SUPERUSER_ONLY,
							   NULL, NULL, write_probe);
}
