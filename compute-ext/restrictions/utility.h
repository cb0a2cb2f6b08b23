/*-------------------------------------------------------------------------
 *
 * utility.h
 *	  Commands that work on files, which remote relations do not have.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_UTILITY_H
#define OGEL_UTILITY_H

#include "nodes/parsenodes.h"
#include "nodes/plannodes.h"

extern void utility_install(void);
extern DefElem *statement_option(List *options, const char *name);

/* Removes the column option pg_attver from an ALTER TABLE statement. */
extern PlannedStmt *without_marks(PlannedStmt *pstmt);

#endif							/* OGEL_UTILITY_H */
