/*-------------------------------------------------------------------------
 *
 * locales.h
 *	  Locale statements that a project could not use otherwise.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_LOCALES_H
#define OGEL_LOCALES_H

#include "nodes/parsenodes.h"
#include "nodes/plannodes.h"

/* Returns the CREATE DATABASE statement to run instead, or the same one. */
extern PlannedStmt *with_locale_provider(PlannedStmt *pstmt);

/* Returns false if PostgreSQL must handle the statement. */
extern bool refresh_predefined_collation(AlterCollationStmt *stmt);

#endif							/* OGEL_LOCALES_H */
