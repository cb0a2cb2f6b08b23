/*-------------------------------------------------------------------------
 *
 * smgr.c
 *	  The storage manager of permanent relations.
 *
 * Writing a page means remembering its LSN and dropping it: the page server
 * makes the same page from the WAL.  Reading means asking for a version that
 * is at least as new.  Sizes come from the shared cache (relsize.c), pages
 * that the WAL does not cover from the spill (local_pages.c).
 *
 * A replica reads, truncates and removes as a writer does; replay_smgr.c has
 * what it does otherwise.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlogutils.h"
#include "backpressure.h"
#include "buffer_usage.h"
#include "catalog/pg_database.h"
#include "catalog/pg_tablespace_d.h"
#include "catalog/storage_xlog.h"
#include "extent_fill.h"
#include "file_cache.h"
#include "first_pages.h"
#include "free_numbers.h"
#include "gin_prefetch.h"
#include "guc.h"
#include "hot_pages.h"
#include "interrupts.h"
#include "kept_cache.h"
#include "local_pages.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "ogel_smgr.h"
#include "page_client.h"
#include "page_image.h"
#include "page_protocol.h"
#include "parallel_scan.h"
#include "readahead.h"
#include "relation_fill.h"
#include "relsize.h"
#include "relsize_fetch.h"
#include "replay_smgr.h"
#include "smgr_entry.h"
#include "storage/bufmgr.h"
#include "storage/bufpage.h"
#include "storage/smgr.h"
#include "utils/rel.h"
#include "waits.h"

/* For the page server, before it is asked for the size of a database */
#define LAG_PATIENCE_MS	2000
#define LAG_POLL_MS		10

/* Blocks read at a time; the core asks for 32 at most */
#define READ_BLOCKS		32

StaticAssertDecl(READ_BLOCKS <= FILE_CACHE_MAX_BLOCKS && READ_BLOCKS <= MAX_PAGES_PER_REQUEST,
				 "each way to read a page takes them all");

static RelFork
key_of(SMgrRelation reln, ForkNumber forknum)
{
	Assert(reln->smgr_rlocator.backend == INVALID_PROC_NUMBER);
	return relfork_make(reln->smgr_rlocator.locator, forknum);
}

/*
 * A version of a page leaves memory.  Afterwards it can be had again, from
 * the page server or from the spill.
 */
static void
keep_page(const RelFork *key, BlockNumber blocknum, const void *page)
{
	if (PageIsNew((Page) page))
	{
		file_cache_drop(key, blocknum, blocknum + 1);
		local_pages_drop(key, blocknum, 1);
		return;
	}
	if (!page_has_real_lsn(page))
	{
		file_cache_drop(key, blocknum, blocknum + 1);
		local_pages_write(key, blocknum, page);
		return;
	}

	/* first the LSN: the page server must not be asked for less */
	lwlsn_set_page(key, blocknum, PageGetLSN((Page) page));
	relsize_page_logged(key, blocknum);
	if (page_is_ahead_of_wal(key, blocknum, page))
	{
		file_cache_drop(key, blocknum, blocknum + 1);
		local_pages_write(key, blocknum, page);
		return;
	}
	file_cache_write(key, blocknum, page);
	local_pages_drop(key, blocknum, 1);
}

/*
 * Free space changes without WAL, so its pages are logged when they leave
 * memory.  Others may still move the place where the next search begins: what
 * is logged is a copy.
 */
static void
keep_free_space(const RelFork *key, BlockNumber blocknum, const void *page)
{
	PGIOAlignedBlock copy;

	memcpy(copy.data, page, BLCKSZ);
	if (page_image_allowed())
		(void) page_image_log(key, blocknum, (Page) copy.data);
	else
		PageSetLSN((Page) copy.data, InvalidXLogRecPtr);
	keep_page(key, blocknum, copy.data);
}

/*
 * Blocks [blocknum, end) were added.  Of several, the last may stay empty for
 * ever, as may a page of the maps: then the WAL is told of the size at once.
 * So it is when nobody can keep the size.  Nobody else can have written
 * to the block yet, since the caller holds the extension lock or owns the
 * relation.
 */
static void
keep_size(const RelFork *key, BlockNumber blocknum, BlockNumber end, bool logged)
{
	bool		known = logged;

	if (!known && (end - blocknum > 1 || key->fork != MAIN_FORKNUM) && page_image_allowed())
	{
		page_image_log_size(key, end);
		known = true;
	}
	if (relsize_extended(key, blocknum, end, logged, known) || !page_image_allowed())
		return;
	page_image_log_size(key, end);
	(void) relsize_extended(key, blocknum, end, logged, true);
}

static void
ogel_open(SMgrRelation reln)
{
}

static void
ogel_close(SMgrRelation reln, ForkNumber forknum)
{
}

static void
ogel_create(SMgrRelation reln, ForkNumber forknum, bool isRedo)
{
	RelFork		key = key_of(reln, forknum);
	RelSize		size;

	if (relsize_lookup(&key, &size) && size.nblocks != RELSIZE_ABSENT)
	{
		if (isRedo)
			return;
		ereport(ERROR,
				(errcode(ERRCODE_DUPLICATE_FILE),
				 errmsg("could not create relation %s: it already exists",
						relation_path(reln, forknum))));
	}
	if (!relsize_created(&key, false) && page_image_allowed())
	{
		log_smgrcreate(&reln->smgr_rlocator.locator, forknum);
		(void) relsize_created(&key, true);
	}
	if (forknum == MAIN_FORKNUM)
		free_numbers_take(reln->smgr_rlocator.locator);
}

static bool
ogel_exists(SMgrRelation reln, ForkNumber forknum)
{
	RelFork		key = key_of(reln, forknum);
	RelSize		size;

	if (relsize_lookup(&key, &size))
		return size.nblocks != RELSIZE_ABSENT;

	/*
	 * At the end of a transaction, where relations are dropped, nothing may
	 * fail, so nobody is asked.  "Yes" only means a full scan of the buffers.
	 */
	if (!interrupts_may_raise())
		return true;
	if (forknum == MAIN_FORKNUM && free_numbers_contain(reln->smgr_rlocator.locator))
		return false;
	return relsize_get(&key).nblocks != RELSIZE_ABSENT;
}

/* False when it is not known how many blocks the fork had. */
static bool
unlink_fork(const RelFork *key)
{
	RelSize		size;
	bool		size_known = relsize_lookup(key, &size);

	if (size_known && size.nblocks == RELSIZE_ABSENT)
		return true;
	if (!size_known || size.nblocks > 0)
		lwlsn_set_all_pages(key, lsn_insert_position());
	if (size_known)
		file_cache_drop(key, 0, size.nblocks);
	relsize_forget(key);
	local_pages_unlink(key);
	return size_known;
}

/*
 * Must not fail.  All forks of a relation are unlinked one after the other, from
 * the main fork on; what is known about the others goes with that one, so all
 * is done there.
 */
static void
ogel_unlink(RelFileLocatorBackend rlocator, ForkNumber forknum, bool isRedo)
{
	bool		sizes_known = true;

	if (forknum != MAIN_FORKNUM)
		return;
	for (int fork = MAX_FORKNUM; fork >= MAIN_FORKNUM; fork--)
	{
		RelFork		key = relfork_make(rlocator.locator, fork);

		sizes_known &= unlink_fork(&key);
	}
	if (!sizes_known)
		file_cache_drop_relation(rlocator.locator);
}

static void
ogel_extend(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum,
			const void *buffer, bool skipFsync)
{
	RelFork		key = key_of(reln, forknum);

	hot_pages_touched(&key);
	backpressure_wait();
	local_pages_check_growth(&key, blocknum + 1);
	keep_size(&key, blocknum, blocknum + 1, page_has_real_lsn(buffer));
	keep_page(&key, blocknum, buffer);
}

static void
ogel_zeroextend(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum,
				int nblocks, bool skipFsync)
{
	RelFork		key = key_of(reln, forknum);

	hot_pages_touched(&key);
	backpressure_wait();
	local_pages_check_growth(&key, blocknum + nblocks);
	file_cache_drop(&key, blocknum, blocknum + nblocks);
	local_pages_drop(&key, blocknum, nblocks);
	keep_size(&key, blocknum, blocknum + nblocks, false);
}

static bool
ogel_prefetch(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum, int nblocks)
{
	RelFork		key = key_of(reln, forknum);

	readahead_advise(&key, blocknum, nblocks);
	return true;
}

static void
refuse_beyond_end(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum, BlockNumber nblocks)
{
	ereport(ERROR,
			(errcode(ERRCODE_DATA_CORRUPTED),
			 errmsg("could not read block %u of relation %s: it has %u blocks",
					blocknum, relation_path(reln, forknum), nblocks)));
}

/*
 * Fetches the blocks from the first on whose bits are set in wanted from the
 * page server; versions tells of each what it was asked for.
 */
static void
fetch(const RelFork *key, BlockNumber first, void **buffers, uint64 wanted, XLogRecPtr *versions)
{
	BlockNumber blocks[READ_BLOCKS];
	void	   *places[READ_BLOCKS];
	int			nblocks = 0;
	XLogRecPtr	not_modified_since;

	if (wanted == 0)
		return;
	for (int i = 0; i < READ_BLOCKS; i++)
		if (wanted >> i & 1)
		{
			blocks[nblocks] = first + i;
			places[nblocks++] = buffers[i];
		}
	not_modified_since = lwlsn_for_pages(key, blocks, nblocks);
	page_client_get_pages(key, blocks, places, nblocks, not_modified_since);
	for (int i = 0; i < nblocks; i++)
		versions[blocks[i] - first] = not_modified_since;
}

/*
 * Reads blocks that the page server knows, from the nearest place that has
 * them.  What comes from the page server is kept on the local disk; pages of a
 * passing scan only if there is room to spare.
 */
static void
read_logged(const RelFork *key, BlockNumber first, void **buffers, uint64 wanted, bool passing)
{
	XLogRecPtr	versions[READ_BLOCKS];
	int			unrequested = 0;
	uint64		remote = wanted & ~file_cache_readv(key, first, buffers, wanted, &unrequested);
	uint64		missing;
	instr_time	begin;

	if (unrequested > 0)
		extent_fill_used(key, first, unrequested);
	/* The next server may have no cache to adopt, and then needs this list. */
	if (remote != 0 || kept_cache_is_adopted())
		first_pages_read(key, first, kept_cache_is_adopted() ? wanted : remote);
	if (remote == 0)
		return;
	INSTR_TIME_SET_CURRENT(begin);
	missing = remote & ~readahead_takev(key, first, buffers, remote, versions);
	if (wanted == 1 && missing == 1 && extent_fill_applies(key))
		versions[0] = extent_fill_read(key, first, buffers[0]);
	else
		fetch(key, first, buffers, missing, versions);
	if (extent_fill_applies(key))
		relation_fill_waited(key, first, microseconds_since(begin));
	for (int i = 0; i < READ_BLOCKS; i++)
		if ((remote >> i & 1) && PageIsNew((Page) buffers[i]))
			remote &= ~(UINT64CONST(1) << i);
	file_cache_write_answers(key, first, buffers, remote, versions, passing ? ADMIT_IF_FREE : ADMIT_AT_SECOND_MISS);
	if (wanted == 1)
		gin_prefetch_after_miss(key, first, buffers[0]);
}

/* What is read of the block without the page server?  False when nothing. */
static bool
read_unlogged(SMgrRelation reln, ForkNumber forknum, BlockNumber block, void *buffer,
			  const RelSize *size)
{
	RelFork		key = key_of(reln, forknum);

	if (local_pages_read(&key, block, buffer))
		return true;
	if (size == NULL || block < size->logged)
		return false;

	/* never logged: the page server has nothing but zeros for it */
	if ((size->nblocks == RELSIZE_ABSENT || block >= size->nblocks) &&
		!zero_damaged_pages && !InRecovery)
		refuse_beyond_end(reln, forknum, block,
						  size->nblocks == RELSIZE_ABSENT ? 0 : size->nblocks);
	memset(buffer, 0, BLCKSZ);
	return true;
}

static BlockNumber
ogel_nblocks(SMgrRelation reln, ForkNumber forknum)
{
	RelFork		key = key_of(reln, forknum);
	RelSize		size = relsize_get(&key);

	if (size.nblocks == RELSIZE_ABSENT)
		ereport(ERROR,
				(errcode(ERRCODE_UNDEFINED_FILE),
				 errmsg("relation %s does not exist in the page server",
						relation_path(reln, forknum))));
	return size.nblocks;
}

/*
 * The page server answers with zeros for blocks behind the end.  So the size is
 * asked for only when there are such.
 */
static void
refuse_missing(SMgrRelation reln, ForkNumber forknum, BlockNumber first, void **buffers, uint64 read)
{
	BlockNumber nblocks = InvalidBlockNumber;

	for (int i = 0; i < READ_BLOCKS && read >> i != 0; i++)
	{
		if ((read >> i & 1) == 0 || !PageIsNew((Page) buffers[i]) || zero_damaged_pages || InRecovery)
			continue;
		if (nblocks == InvalidBlockNumber)
			nblocks = ogel_nblocks(reln, forknum);
		if (first + i >= nblocks)
			refuse_beyond_end(reln, forknum, first + i, nblocks);
	}
}

/* Prefetches the blocks after [begin, end), and returns whether the read is part of a scan. */
static bool
advance_scan(const RelFork *key, BlockNumber begin, BlockNumber end, BlockNumber limit)
{
	return (IsInParallelMode() && parallel_scan_advance(key, begin, limit)) ||
		readahead_advance(key, begin, end, limit);
}

static void
ogel_readv(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum,
		   void **buffers, BlockNumber nblocks)
{
	RelFork		key = key_of(reln, forknum);
	RelSize		size;
	bool		size_known = relsize_lookup(&key, &size);
	bool		passing = false;

	hot_pages_touched(&key);

	/*
	 * A scan of more than the file cache holds would push out everything and
	 * find nothing of it when it comes again.
	 */
	if (size_known && size.nblocks != RELSIZE_ABSENT)
		passing = advance_scan(&key, blocknum, blocknum + nblocks, size.logged) &&
			size.nblocks > file_cache_capacity();

	for (BlockNumber done = 0; done < nblocks; done += READ_BLOCKS)
	{
		uint64		logged = 0;

		for (BlockNumber i = 0; i < READ_BLOCKS && done + i < nblocks; i++)
			if (!read_unlogged(reln, forknum, blocknum + done + i, buffers[done + i],
							   size_known ? &size : NULL))
				logged |= UINT64CONST(1) << i;
		read_logged(&key, blocknum + done, buffers + done, logged, passing);
		if (!size_known)
			refuse_missing(reln, forknum, blocknum + done, buffers + done, logged);
	}

	for (BlockNumber i = 0; forknum == MAIN_FORKNUM && i < nblocks; i++)
		buffer_usage_after_read(buffers[i]);

	/* pages from the WAL have none */
	for (BlockNumber i = 0; DataChecksumsEnabled() && i < nblocks; i++)
		PageSetChecksumInplace(buffers[i], blocknum + i);
}

static void
ogel_writev(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum,
			const void **buffers, BlockNumber nblocks, bool skipFsync)
{
	RelFork		key = key_of(reln, forknum);

	for (BlockNumber i = 0; i < nblocks; i++)
		if (forknum == FSM_FORKNUM && !PageIsNew((Page) buffers[i]))
			keep_free_space(&key, blocknum + i, buffers[i]);
		else
			keep_page(&key, blocknum + i, buffers[i]);
}

static void
ogel_writeback(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum, BlockNumber nblocks)
{
}

/*
 * Runs in a critical section, after the record of the truncation was flushed:
 * touches memory only, and the spill where there is one.
 */
static void
ogel_truncate(SMgrRelation reln, ForkNumber forknum, BlockNumber old_blocks, BlockNumber nblocks)
{
	RelFork		key = key_of(reln, forknum);
	XLogRecPtr	lsn;

	if (nblocks >= old_blocks)
		return;
	lsn = lsn_insert_position();
	lwlsn_set_all_pages(&key, lsn);
	lwlsn_set_size(&key, lsn);
	file_cache_drop(&key, nblocks, old_blocks);
	relsize_truncated(&key, nblocks);
	local_pages_truncate(&key, nblocks);
}

static void
ogel_sync(SMgrRelation reln, ForkNumber forknum)
{
	/* the WAL is what makes changes durable */
}

static const f_smgr ogel_smgr = {
	.smgr_open = ogel_open,
	.smgr_close = ogel_close,
	.smgr_create = ogel_create,
	.smgr_exists = ogel_exists,
	.smgr_unlink = ogel_unlink,
	.smgr_extend = ogel_extend,
	.smgr_zeroextend = ogel_zeroextend,
	.smgr_prefetch = ogel_prefetch,
	.smgr_readv = ogel_readv,
	.smgr_writev = ogel_writev,
	.smgr_writeback = ogel_writeback,
	.smgr_nblocks = ogel_nblocks,
	.smgr_truncate = ogel_truncate,
	.smgr_immedsync = ogel_sync,
	.smgr_registersync = ogel_sync,
};

/* That of permanent relations: the writer's, or a replica's */
static const f_smgr *remote_smgr = NULL;

/*
 * Belongs a number that has no local file to a permanent relation?  Whoever
 * makes an unlogged one asks that: the counter may have gone round.  If so, the
 * entry that he has made for it becomes the permanent relation's.
 */
bool
ogel_smgr_has(SMgrRelation reln)
{
	if (!interrupts_may_raise() || !ogel_exists(reln, MAIN_FORKNUM))
		return false;
	reln->smgr = remote_smgr;
	return true;
}

/*
 * Up to where the page server shall have the WAL when it is asked for the size
 * of a database: up to here, unless that takes long.  Then an older size is
 * better than none.
 */
static XLogRecPtr
recent_lsn(void)
{
	XLogRecPtr	lsn = lwlsn_for_everything();
	XLogRecPtr	applied = backpressure_applied();

	/*
	 * A replica is not told how far the page server is, and gets what it has
	 * up to the replay position.
	 */
	if (ogel_follows)
		return lsn_record_end(ogel_start_lsn);
	for (int i = 0; applied < lsn && i < LAG_PATIENCE_MS / LAG_POLL_MS; i++)
	{
		interrupts_sleep(LAG_POLL_MS, wait_event_of(WAIT_SIZE));
		applied = backpressure_applied();
	}
	return Min(lsn, applied);
}

/* The page server sums up one database; a tablespace has many. */
static int64
remote_tablespace_size(Oid tblspcOid)
{
	XLogRecPtr	lsn = recent_lsn();
	Relation	databases;
	SysScanDesc scan;
	HeapTuple	tuple;
	int64		size = 0;

	if (tblspcOid == GLOBALTABLESPACE_OID)
		return page_client_database_size(tblspcOid, InvalidOid, lsn);

	databases = table_open(DatabaseRelationId, AccessShareLock);
	scan = systable_beginscan(databases, InvalidOid, false, NULL, 0, NULL);
	while (HeapTupleIsValid(tuple = systable_getnext(scan)))
		size += page_client_database_size(tblspcOid,
										  ((Form_pg_database) GETSTRUCT(tuple))->oid, lsn);
	systable_endscan(scan);
	table_close(databases, AccessShareLock);
	return size;
}

static int64
remote_database_size(Oid dbOid, Oid tblspcOid)
{
	if (!OidIsValid(dbOid))
		return remote_tablespace_size(tblspcOid);
	return page_client_database_size(tblspcOid, dbOid, recent_lsn());
}

static void
process_init(void)
{
	relsize_process_init();
	readahead_process_init();
	kept_cache_process_init();
}

const f_smgr *
ogel_smgr_install(void)
{
	remote_smgr = smgr_entry(ogel_follows ? replay_smgr(&ogel_smgr) : &ogel_smgr);
	smgr_init_hook = process_init;
	database_size_hook = remote_database_size;
	return remote_smgr;
}
