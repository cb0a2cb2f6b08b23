/*-------------------------------------------------------------------------
 *
 * replay_smgr.c
 *	  The storage manager of a replica.
 *
 * A replica has no page and no size of its own: all of them are in the WAL, and
 * the page server knows them at each position.  So nothing is spilled, and the
 * cache of sizes is only a cache.
 *
 * PostgreSQL never creates or extends a fork here.  Replay tells of each growth
 * before it applies or skips a record (replay.c), so the blocks are there when
 * redo looks for them.
 *
 * Redo of heap records also touches pages of the free space map and the
 * visibility map that no record names, and would add them if they were missing.
 * The page server would never hear of that size.  So both maps have no end while
 * such a record is applied; behind their real end they read as zeros.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "file_cache.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "relsize.h"
#include "relsize_fetch.h"
#include "replay_smgr.h"
#include "storage/bufpage.h"

static const f_smgr *writer_smgr = NULL;
static f_smgr replica_smgr;

static bool maps_are_endless = false;

static bool
is_map(ForkNumber forknum)
{
	return forknum == FSM_FORKNUM || forknum == VISIBILITYMAP_FORKNUM;
}

/* RELSIZE_ABSENT when there is no such fork */
static BlockNumber
blocks_of(RelFileLocator rlocator, ForkNumber forknum)
{
	RelFork		key = relfork_make(rlocator, forknum);

	return relsize_get(&key).nblocks;
}

/* The startup process keeps sizes of its own, and trusts them (hazard H61). */
static void
forget_size(RelFileLocator rlocator, ForkNumber forknum)
{
	smgropen(rlocator, INVALID_PROC_NUMBER)->smgr_cached_nblocks[forknum] = InvalidBlockNumber;
}

/* With the record under replay the fork exists, and has at least nblocks. */
void
replay_smgr_grow(RelFileLocator rlocator, ForkNumber forknum, BlockNumber nblocks)
{
	RelFork		key = relfork_make(rlocator, forknum);
	BlockNumber before = blocks_of(rlocator, forknum);

	/* in any case: the page server's answer may have the growth already */
	forget_size(rlocator, forknum);
	if (before != RELSIZE_ABSENT && before >= nblocks)
		return;
	/* in front of this record the page server refuses its pages */
	if (before == RELSIZE_ABSENT)
		lwlsn_set_all_pages(&key, lsn_insert_position());

	/*
	 * no record may name them, and a dropped relation may have had this
	 * number (hazard H63)
	 */
	file_cache_drop(&key, before == RELSIZE_ABSENT ? 0 : before, nblocks);
	relsize_replayed(&key, nblocks);
}

void
replay_smgr_set_endless_maps(RelFileLocator rlocator, bool endless)
{
	maps_are_endless = endless;
	forget_size(rlocator, FSM_FORKNUM);
	forget_size(rlocator, VISIBILITYMAP_FORKNUM);
}

/* Redo "creates" each fork that a record touches, whether it is new or not (hazard H57). */
static void
replica_create(SMgrRelation reln, ForkNumber forknum, bool isRedo)
{
}

static bool
replica_exists(SMgrRelation reln, ForkNumber forknum)
{
	return (maps_are_endless && is_map(forknum)) ||
		blocks_of(reln->smgr_rlocator.locator, forknum) != RELSIZE_ABSENT;
}

static BlockNumber
replica_nblocks(SMgrRelation reln, ForkNumber forknum)
{
	if (maps_are_endless && is_map(forknum))
		return MaxBlockNumber;
	return writer_smgr->smgr_nblocks(reln, forknum);
}

static void
replica_zeroextend(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum, int nblocks, bool skipFsync)
{
	elog(ERROR, "cannot add block %u to relation %s without a WAL record",
		 blocknum, relation_path(reln, forknum));
}

static void
replica_extend(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum, const void *buffer, bool skipFsync)
{
	replica_zeroextend(reln, forknum, blocknum, 1, skipFsync);
}

static void
replica_readv(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum, void **buffers, BlockNumber nblocks)
{
	if (is_map(forknum))
	{
		BlockNumber end = blocks_of(reln->smgr_rlocator.locator, forknum);

		while (nblocks > 0 && (end == RELSIZE_ABSENT || blocknum + nblocks > end))
			memset(buffers[--nblocks], 0, BLCKSZ);
	}
	if (nblocks > 0)
		writer_smgr->smgr_readv(reln, forknum, blocknum, buffers, nblocks);
}

/* What a page without an LSN has beyond the page server's version is a hint. */
static void
replica_writev(SMgrRelation reln, ForkNumber forknum, BlockNumber blocknum,
			   const void **buffers, BlockNumber nblocks, bool skipFsync)
{
	RelFork		key = relfork_make(reln->smgr_rlocator.locator, forknum);

	for (BlockNumber i = 0; i < nblocks; i++)
	{
		XLogRecPtr	lsn = PageGetLSN((Page) buffers[i]);

		if (lsn <= FirstNormalUnloggedLSN)
		{
			file_cache_drop(&key, blocknum + i, blocknum + i + 1);
			continue;
		}
		/* first the LSN: the page server must not be asked for less */
		lwlsn_set_page(&key, blocknum + i, lsn);
		file_cache_write(&key, blocknum + i, buffers[i]);
	}
}

const f_smgr *
replay_smgr(const f_smgr *writer)
{
	writer_smgr = writer;
	replica_smgr = *writer;
	replica_smgr.smgr_create = replica_create;
	replica_smgr.smgr_exists = replica_exists;
	replica_smgr.smgr_nblocks = replica_nblocks;
	replica_smgr.smgr_extend = replica_extend;
	replica_smgr.smgr_zeroextend = replica_zeroextend;
	replica_smgr.smgr_readv = replica_readv;
	replica_smgr.smgr_writev = replica_writev;
	return &replica_smgr;
}
