/*-------------------------------------------------------------------------
 *
 * hot_list.h
 *	  The file that lists the pages for the next server to prewarm.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_HOT_LIST_H
#define OGEL_HOT_LIST_H

#include "lib/stringinfo.h"
#include "relfork.h"

typedef struct HotPage
{
	RelFork		key;
	BlockNumber blocknum;
	bool		buffered;		/* loaded before those that are not */
} HotPage;

/* As it is stored, behind the version; see docs/formats.md */
typedef struct HotRun
{
	uint32		spcOid;
	uint32		dbOid;
	uint32		relNumber;
	uint32		fork;
	uint32		first;
	uint32		nblocks;
} HotRun;

extern bool hot_list_exists(void);

/* Both return the number of runs.  *runs points into content. */
extern int	hot_list_read(StringInfo content, HotRun **runs);
extern int	hot_list_read_first(HotRun *runs, int limit);

/* Writes the list to the WAL. */
extern void hot_list_log(const HotRun *runs, int nruns);

#endif							/* OGEL_HOT_LIST_H */
