/*-------------------------------------------------------------------------
 *
 * unlogged_tables.h
 *	  Preserves unlogged tables across a clean stop (hazard H19).
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_UNLOGGED_TABLES_H
#define OGEL_UNLOGGED_TABLES_H

extern void unlogged_tables_define(void);
extern void unlogged_tables_shmem_init(void);

/* Does nothing but warn unless all sessions and workers have ended. */
extern bool unlogged_tables_save(bool is_alone);

#endif							/* OGEL_UNLOGGED_TABLES_H */
