/*-------------------------------------------------------------------------
 *
 * unlogged_archive.h
 *	  Copies the pages of unlogged relations into the WAL, and back into files.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_UNLOGGED_ARCHIVE_H
#define OGEL_UNLOGGED_ARCHIVE_H

#include "nodes/pg_list.h"

#define UNLOGGED_DIRECTORY	"ogel_unlogged"

/* Returns the number of parts.  Nothing may change the relations meanwhile. */
extern uint32 unlogged_archive_write(List *relations);

/* Whether any of the relations would lose contents without an archive. */
extern bool unlogged_archive_is_needed(List *relations);

/* Reads the parts from the data directory, and empties them. */
extern void unlogged_archive_extract(uint32 nparts);

#endif							/* OGEL_UNLOGGED_ARCHIVE_H */
