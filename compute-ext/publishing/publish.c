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
#include "aux_file.h"
#include "guc.h"
#include "publish.h"
#include "replication/slot.h"
#include "replication/syncrep.h"
#include "storage/spin.h"
#include "storage/standby.h"
#include "utils/guc.h"

/*
 * The positions of the archives of unlogged tables that slots may retain,
 * oldest first.  Also read by compute/src/life/archive_wal.rs.
 */
#define ARCHIVE_WAL_PATH	"pg_logical/ogel_archive_wal"

typedef struct WalRange
{
	XLogRecPtr	begin;
	XLogRecPtr	end;
} WalRange;

static bool owners_publish = false;
static int	keep_size_mb = -1;

/* Returns the number of archives. */
static int
read_archives(WalRange **archives)
{
	StringInfoData content;

	if (!aux_files_read(ARCHIVE_WAL_PATH, &content))
		initStringInfo(&content);
	*archives = (WalRange *) content.data;
	return content.len / sizeof(WalRange);
}

/* The size of the archives within the last keep_bytes of other WAL before end */
static uint64
archive_bytes_within(uint64 keep_bytes, XLogRecPtr end)
{
	WalRange   *archives;
	uint64		bytes = 0;

	for (int i = read_archives(&archives) - 1; i >= 0 && end < archives[i].end + keep_bytes + bytes; i--)
		bytes += archives[i].end - archives[i].begin;
	pfree(archives);
	return bytes;
}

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
	XLogRecPtr	end = GetXLogWriteRecPtr();

	if (keep_size_mb < 0 || (own = SearchNamedReplicationSlot(quorum_slot_name, true)) == NULL)
		return;
	SpinLockAcquire(&own->mutex);
	own_lsn = own->data.restart_lsn;
	SpinLockRelease(&own->mutex);

	XLByteToSeg(own_lsn, own_segment, wal_segment_size);
	XLByteToSeg(end, last_segment, wal_segment_size);
	keep_segments = XLogMBVarToSegs(keep_size_mb, wal_segment_size);
	keep_segments += (archive_bytes_within((uint64) keep_size_mb << 20, end) + wal_segment_size - 1) / wal_segment_size;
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

static bool
is_retained(WalRange range)
{
	bool		retained = false;

	LWLockAcquire(ReplicationSlotControlLock, LW_SHARED);
	for (int i = 0; i < max_replication_slots; i++)
	{
		ReplicationSlot *slot = &ReplicationSlotCtl->replication_slots[i];

		SpinLockAcquire(&slot->mutex);
		retained |= slot->in_use && slot->data.invalidated == RS_INVAL_NONE &&
			slot->data.restart_lsn != InvalidXLogRecPtr && slot->data.restart_lsn < range.end;
		SpinLockRelease(&slot->mutex);
	}
	LWLockRelease(ReplicationSlotControlLock);
	return retained;
}

/*
 * Logs the position of this shutdown's archive of unlogged tables, which does
 * not count toward the limit of slots.  Each call replaces the previous one.
 */
void
publish_exempt_wal(XLogRecPtr begin, XLogRecPtr end)
{
	WalRange	current = {begin, end};
	WalRange   *archives;
	int			count = read_archives(&archives);
	StringInfoData content;
	StringInfoData record;

	initStringInfo(&content);
	for (int i = 0; i < count; i++)
	{
		if (is_retained(archives[i]))
			appendBinaryStringInfo(&content, &archives[i], sizeof(WalRange));
	}
	appendBinaryStringInfo(&content, &current, sizeof(WalRange));
	aux_files_begin(&record);
	aux_files_put(&record, ARCHIVE_WAL_PATH, content.data, content.len);
	aux_files_log(&record);
	pfree(content.data);
	pfree(archives);
}
