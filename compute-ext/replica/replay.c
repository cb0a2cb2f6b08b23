/*-------------------------------------------------------------------------
 *
 * replay.c
 *	  A replica's replay, which skips pages that are not in memory.
 *
 * A stock standby reads each page that a record changes.  Here the page server
 * makes that change, too.  So a record that changes pages only, none of which is
 * in the buffer pool, is skipped: its end becomes the last-written LSN of these
 * pages, and whoever reads one of them later gets it with the change.
 *
 * A reader asks for the version at the replay position, or at the page's
 * last-written LSN if that is higher.  No such LSN lies behind the end of the
 * record under replay (hazard H64), so no page comes from the future.
 *
 * This file stands in front of PostgreSQL's redo functions, and runs in the
 * startup process only.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/heapam_xlog.h"
#include "access/nbtxlog.h"
#include "access/visibilitymapdefs.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogutils.h"
#include "catalog/pg_control.h"
#include "catalog/storage_xlog.h"
#include "commands/dbcommands_xlog.h"
#include "file_cache.h"
#include "lwlsn.h"
#include "relsize.h"
#include "replay.h"
#include "replay_smgr.h"
#include "storage/buf_internals.h"
#include "storage/standby.h"

/* A page that a record changes */
typedef struct RecordPage
{
	BufferTag	tag;
	uint32		hash;
} RecordPage;

/* Those of one record, by the partition of the buffer pool that they belong to */
typedef struct RecordPages
{
	int			count;
	RecordPage	pages[XLR_MAX_BLOCK_ID + 1];
} RecordPages;

static void (*next_redo[RM_N_BUILTIN_IDS]) (XLogReaderState *record);

static uint8
kind_of(XLogReaderState *record)
{
	return XLogRecGetInfo(record) & ~XLR_INFO_MASK;
}

static bool
is_heap(XLogReaderState *record)
{
	return XLogRecGetRmid(record) == RM_HEAP_ID || XLogRecGetRmid(record) == RM_HEAP2_ID;
}

/*
 * Does redo of the record nothing but change its pages, and resolve the
 * conflict that resolve_conflict() knows?  What is not listed is applied.
 */
static bool
changes_only_pages(XLogReaderState *record)
{
	uint8		kind = kind_of(record);

	if (!XLogRecHasAnyBlockRefs(record))
		return false;
	switch (XLogRecGetRmid(record))
	{
		case RM_HEAP_ID:
			return (kind & XLOG_HEAP_OPMASK) != XLOG_HEAP_INPLACE;
		case RM_BTREE_ID:
			return kind != XLOG_BTREE_DELETE && kind != XLOG_BTREE_REUSE_PAGE;
		case RM_XLOG_ID:
			return kind == XLOG_FPI || kind == XLOG_FPI_FOR_HINT;
		case RM_HEAP2_ID:
		case RM_GIN_ID:
		case RM_BRIN_ID:
		case RM_GENERIC_ID:
			return true;
		default:
			return false;
	}
}

/*
 * Waits for the queries that still need what the record takes away, or ends
 * them.  They would get the page without it (hazard H62).
 */
static void
resolve_conflict(XLogReaderState *record)
{
	uint8		kind = kind_of(record) & XLOG_HEAP_OPMASK;
	char	   *data = XLogRecGetData(record);
	RelFileLocator rlocator;

	if (XLogRecGetRmid(record) != RM_HEAP2_ID || !InHotStandby)
		return;
	XLogRecGetBlockTag(record, 0, &rlocator, NULL, NULL);
	if (kind == XLOG_HEAP2_VISIBLE)
	{
		xl_heap_visible *visible = (xl_heap_visible *) data;

		ResolveRecoveryConflictWithSnapshot(visible->snapshotConflictHorizon,
											(visible->flags & VISIBILITYMAP_XLOG_CATALOG_REL) != 0, rlocator);
	}
	else if (kind == XLOG_HEAP2_PRUNE_ON_ACCESS || kind == XLOG_HEAP2_PRUNE_VACUUM_SCAN ||
			 kind == XLOG_HEAP2_PRUNE_VACUUM_CLEANUP)
	{
		uint8		flags = ((xl_heap_prune *) data)->flags;
		TransactionId horizon;

		if ((flags & XLHP_HAS_CONFLICT_HORIZON) == 0)
			return;
		memcpy(&horizon, data + SizeOfHeapPrune, sizeof(horizon));
		ResolveRecoveryConflictWithSnapshot(horizon, (flags & XLHP_IS_CATALOG_REL) != 0, rlocator);
	}
}

/*
 * A page that is made anew, or comes as an image, may lie behind the end of its
 * fork.  The size comes first: the record's other pages may point there.
 */
static void
grow_forks(XLogReaderState *record)
{
	for (int id = 0; id <= XLogRecMaxBlockId(record); id++)
	{
		DecodedBkpBlock *block = XLogRecGetBlock(record, id);

		if (block->in_use &&
			((block->flags & BKPBLOCK_WILL_INIT) != 0 || block->apply_image || block->forknum != MAIN_FORKNUM))
			replay_smgr_grow(block->rlocator, block->forknum, block->blkno + 1);
	}
}

static void
list_pages(XLogReaderState *record, RecordPages *list)
{
	list->count = 0;
	for (int id = 0; id <= XLogRecMaxBlockId(record); id++)
	{
		DecodedBkpBlock *block = XLogRecGetBlock(record, id);
		RecordPage	page;
		int			place;

		if (!block->in_use)
			continue;
		InitBufferTag(&page.tag, &block->rlocator, block->forknum, block->blkno);
		page.hash = BufTableHashCode(&page.tag);
		for (place = list->count++;
			 place > 0 && BufTableHashPartition(list->pages[place - 1].hash) > BufTableHashPartition(page.hash);
			 place--)
			list->pages[place] = list->pages[place - 1];
		list->pages[place] = page;
	}
}

/* In the order of their numbers, as everybody does who takes several. */
static void
lock_partitions(const RecordPages *list, bool lock)
{
	LWLock	   *last = NULL;

	for (int i = 0; i < list->count; i++)
	{
		LWLock	   *partition = BufMappingPartitionLock(list->pages[i].hash);

		if (partition == last)
			continue;
		if (lock)
			LWLockAcquire(partition, LW_SHARED);
		else
			LWLockRelease(partition);
		last = partition;
	}
}

/* A page that somebody is about to read counts, too: it has its buffer. */
static bool
is_in_memory(RecordPage *page)
{
	return BufTableLookup(&page->tag, page->hash) >= 0;
}

/* As a writer does with a page that leaves memory: first the LSN (rule 2 of file_cache.c). */
static void
note_skipped(const RecordPage *page, XLogRecPtr lsn)
{
	RelFork		key = relfork_make(BufTagGetRelFileLocator(&page->tag), BufTagGetForkNum(&page->tag));

	lwlsn_set_page(&key, page->tag.blockNum, lsn);
	file_cache_drop(&key, page->tag.blockNum, page->tag.blockNum + 1);
}

/*
 * Skips the record unless one of its pages is in memory: all of it or nothing
 * (hazard H60).  Whoever loads a page takes the lock of its partition first, so
 * nobody does between the look and the note (hazard H59).
 */
static bool
try_skip(XLogReaderState *record)
{
	RecordPages list;
	bool		found = false;

	list_pages(record, &list);
	lock_partitions(&list, true);
	for (int i = 0; i < list.count && !found; i++)
		found = is_in_memory(&list.pages[i]);
	for (int i = 0; i < list.count && !found; i++)
		note_skipped(&list.pages[i], record->EndRecPtr);
	lock_partitions(&list, false);
	return !found;
}

static void
apply(XLogReaderState *record)
{
	next_redo[XLogRecGetRmid(record)] (record);
}

/*
 * The writer and the page server give a page that becomes all-visible a new LSN
 * (patch 0004).  PostgreSQL's redo does so only with wal_log_hints or checksums.
 */
static void
apply_heap(XLogReaderState *record)
{
	bool		logs_hints = wal_log_hints;

	if (XLogRecGetRmid(record) == RM_HEAP2_ID && (kind_of(record) & XLOG_HEAP_OPMASK) == XLOG_HEAP2_VISIBLE)
		wal_log_hints = true;
	apply(record);
	wal_log_hints = logs_hints;
}

static void
redo_pages(XLogReaderState *record)
{
	bool		may_skip = changes_only_pages(record);

	if (may_skip)
		resolve_conflict(record);
	grow_forks(record);
	if (may_skip && try_skip(record))
		return;
	if (is_heap(record) && XLogRecHasBlockRef(record, 0))
	{
		RelFileLocator rlocator = XLogRecGetBlock(record, 0)->rlocator;

		replay_smgr_set_endless_maps(rlocator, true);
		apply_heap(record);
		replay_smgr_set_endless_maps(rlocator, false);
	}
	else
		apply(record);
}

static void
redo_storage(XLogReaderState *record)
{
	if (kind_of(record) == XLOG_SMGR_CREATE)
	{
		xl_smgr_create *create = (xl_smgr_create *) XLogRecGetData(record);

		replay_smgr_grow(create->rlocator, create->forkNum, 0);
	}
	else if (kind_of(record) == XLOG_SMGR_TRUNCATE)
		replay_smgr_grow(((xl_smgr_truncate *) XLogRecGetData(record))->rlocator, MAIN_FORKNUM, 0);
	apply(record);
}

/*
 * The writer forgets a database at its DROP DATABASE, which a replica never
 * sees (hazard H63).  Another one may get its OID, and relations with the same
 * numbers; which of them there were is not known, so the floor rises.
 */
static void
redo_database(XLogReaderState *record)
{
	apply(record);
	if (kind_of(record) == XLOG_DBASE_DROP)
	{
		Oid			dbOid = ((xl_dbase_drop_rec *) XLogRecGetData(record))->db_id;

		lwlsn_set_everything(record->EndRecPtr);
		relsize_forget_database(dbOid);
		file_cache_drop_database(dbOid);
	}
}

static void
stand_in_front(RmgrId id, void (*redo) (XLogReaderState *record))
{
	next_redo[id] = RmgrTable[id].rm_redo;
	RmgrTable[id].rm_redo = redo;
}

void
replay_install(void)
{
	static const RmgrId WITH_PAGES[] = {
		RM_XLOG_ID, RM_HEAP2_ID, RM_HEAP_ID, RM_BTREE_ID, RM_HASH_ID, RM_GIN_ID,
		RM_GIST_ID, RM_SEQ_ID, RM_SPGIST_ID, RM_BRIN_ID, RM_GENERIC_ID
	};

	for (int i = 0; i < lengthof(WITH_PAGES); i++)
		stand_in_front(WITH_PAGES[i], redo_pages);
	stand_in_front(RM_SMGR_ID, redo_storage);
	stand_in_front(RM_DBASE_ID, redo_database);
}
