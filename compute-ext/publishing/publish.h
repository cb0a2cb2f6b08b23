/*-------------------------------------------------------------------------
 *
 * publish.h
 *	  Owners that are no superusers publish their changes.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_PUBLISH_H
#define OGEL_PUBLISH_H

#include "access/xlogdefs.h"

/* publish.c */
extern void publish_define(void);
extern void publish_install(void);
extern void publish_exempt_wal(XLogRecPtr begin, XLogRecPtr end);
extern void publish_bound_slots(void);
extern void publish_let_slots_move(void);

/* publish_guard.c */
extern void publish_guard_install(void);

/* publish_tables.c */
extern void publish_tables_install(void);

#endif							/* OGEL_PUBLISH_H */
