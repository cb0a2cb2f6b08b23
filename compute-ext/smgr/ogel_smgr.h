/*-------------------------------------------------------------------------
 *
 * ogel_smgr.h
 *	  The storage manager of permanent relations.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SMGR_H
#define OGEL_SMGR_H

#include "relsize.h"
#include "storage/smgr.h"

extern void ogel_smgr_install(void);
extern RelSize ogel_smgr_size(const RelFork *key);
extern bool ogel_smgr_has(SMgrRelation reln);

/* Does the WAL reproduce this version of the page, apart from hints? */
extern bool ogel_smgr_matches_wal(const RelFork *key, BlockNumber blocknum, const void *page);

#endif							/* OGEL_SMGR_H */
