/*-------------------------------------------------------------------------
 *
 * publish.c
 *	  Owners that are no superusers publish their changes.
 *
 * With ogel.owners_publish the supervisor gives them REPLICATION.  Then:
 *
 *	- that attribute opens logical streams only (publish_guard.c);
 *	- they may publish all tables, or those of a schema (publish_tables.c);
 *	- a slot that keeps more WAL than ogel.slot_wal_keep_size is lost.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "guc.h"
#include "publish.h"
#include "replication/slot.h"
#include "replication/syncrep.h"
#include "storage/spin.h"
#include "storage/standby.h"
#include "utils/guc.h"

/* The WAL of the archive of unlogged tables that this server has extracted */
static uint64 exempt_bytes = 0;

static bool owners_publish = false;
static int	keep_size_mb = -1;

/*
 * Hazard H71.  max_slot_wal_keep_size would do this, but to the supervisor's
 * slot too, whose WAL no quorum has yet.  That slot only moves on, so nothing
 * that lies before its position of a moment ago can be its own.
 */
void
publish_bound_slots(void)
{
	ReplicationSlot *own;
	XLogRecPtr	own_lsn;
	XLogSegNo	own_segment;
	XLogSegNo	last_segment;
	uint64		keep_segments;

	if (keep_size_mb < 0 || (own = SearchNamedReplicationSlot(quorum_slot_name, true)) == NULL)
		return;
	SpinLockAcquire(&own->mutex);
	own_lsn = own->data.restart_lsn;
	SpinLockRelease(&own->mutex);

	XLByteToSeg(own_lsn, own_segment, wal_segment_size);
	XLByteToSeg(GetXLogWriteRecPtr(), last_segment, wal_segment_size);
	keep_segments = XLogMBVarToSegs(keep_size_mb, wal_segment_size);

	/*
	 * The archive of unlogged tables lies just before this server's WAL, and
	 * does not count.
	 */
	if (last_segment <= ogel_start_lsn / wal_segment_size + keep_segments)
		keep_segments += (exempt_bytes + wal_segment_size - 1) / wal_segment_size;
	if (last_segment > keep_segments)
		InvalidateObsoleteReplicationSlots(RS_INVAL_WAL_REMOVED,
										   Min(last_segment - keep_segments, own_segment),
										   InvalidOid, InvalidTransactionId);
}

/*
 * At a start.  A logical slot lets go of WAL only at a record of the running
 * transactions, and the background writer logs its first after 15 seconds.  In
 * a server that is never awake for so long, a slot would grow until it is lost,
 * although its consumer confirms everything.
 */
void
publish_let_slots_move(void)
{
	if (owners_publish && ReplicationSlotsComputeLogicalRestartLSN() != InvalidXLogRecPtr)
		(void) LogStandbySnapshot();
}

void
publish_define(void)
{
	DefineCustomBoolVariable("ogel.owners_publish",
							 "Lets owners publish changes, and limits REPLICATION to logical streams.",
							 NULL,
							 &owners_publish, false, PGC_POSTMASTER, 0,
							 NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.slot_wal_keep_size",
							"Maximum WAL that a replication slot retains while the server runs.",
							"A slot that needs more is invalidated. -1 means no limit.",
							&keep_size_mb, -1, -1, MAX_KILOBYTES, PGC_SIGHUP, GUC_UNIT_MB,
							NULL, NULL, NULL);
}

void
publish_install(void)
{
	if (!owners_publish)
		return;
	publish_guard_install();
	publish_tables_install();
}

/* Adds WAL that ends at this server's start, and does not count toward the limit of slots. */
void
publish_exempt_wal(uint64 bytes)
{
	exempt_bytes += bytes;
}
