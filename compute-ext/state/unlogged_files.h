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
#include "storage/relfilelocator.h"

/* A pointer to the RelFileLocator of each one, in all databases */
extern List *unlogged_relations(void);

extern char *unlogged_path(RelFileLocator relation, ForkNumber fork);

/* Of all segments; 0 if the fork does not exist */
extern uint64 unlogged_blocks(RelFileLocator relation, ForkNumber fork);

#endif							/* OGEL_UNLOGGED_FILES_H */
