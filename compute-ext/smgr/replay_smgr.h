/*-------------------------------------------------------------------------
 *
 * replay_smgr.h
 *	  The storage manager of a replica.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_REPLAY_SMGR_H
#define OGEL_REPLAY_SMGR_H

#include "relfork.h"
#include "storage/smgr.h"

/* The writer's storage manager, with a replica's callbacks where they differ */
extern const f_smgr *replay_smgr(const f_smgr *writer);

/* The startup process only */
extern void replay_smgr_grow(RelFileLocator rlocator, ForkNumber forknum, BlockNumber nblocks);
extern void replay_smgr_set_endless_maps(RelFileLocator rlocator, bool endless);

#endif							/* OGEL_REPLAY_SMGR_H */
