/*-------------------------------------------------------------------------
 *
 * relfork.h
 *	  What the files of the extension share: the name of a relation fork.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_RELFORK_H
#define OGEL_RELFORK_H

#include "common/relpath.h"
#include "compat.h"
#include "storage/block.h"
#include "storage/relfilelocator.h"

/* One fork of one permanent relation.  No padding: compared with memcmp. */
typedef struct RelFork
{
	Oid			spcOid;
	Oid			dbOid;
	RelFileNumber relNumber;
	int32		fork;
} RelFork;

static inline RelFork
relfork_make(RelFileLocator rlocator, ForkNumber forknum)
{
	RelFork		key = {rlocator.spcOid, rlocator.dbOid, rlocator.relNumber, forknum};

	return key;
}

#endif							/* OGEL_RELFORK_H */
