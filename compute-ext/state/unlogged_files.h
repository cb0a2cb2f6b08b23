/*-------------------------------------------------------------------------
 *
 * unlogged_files.h
 *	  Finds the local files of unlogged relations.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_UNLOGGED_FILES_H
#define OGEL_UNLOGGED_FILES_H

#include "nodes/pg_list.h"
#include "storage/block.h"
#include "storage/relfilelocator.h"

/* A pointer to the RelFileLocator of each one, in all databases */
extern List *unlogged_relations(void);

/* The file that contains the block */
extern char *unlogged_segment_path(RelFileLocator relation, ForkNumber fork, BlockNumber block);

/* Of all segments; 0 if the fork does not exist */
extern uint64 unlogged_blocks(RelFileLocator relation, ForkNumber fork);

#endif							/* OGEL_UNLOGGED_FILES_H */
