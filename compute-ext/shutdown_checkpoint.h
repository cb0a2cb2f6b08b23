/*-------------------------------------------------------------------------
 *
 * shutdown_checkpoint.h
 *	  Whether this process is writing the shutdown checkpoint.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SHUTDOWN_CHECKPOINT_H
#define OGEL_SHUTDOWN_CHECKPOINT_H

#include "catalog/pg_control.h"

extern void shutdown_checkpoint_shmem_init(void);
extern ControlFileData *shared_control_file(void);

/* Then it may write no WAL of its own (hazard H20). */
extern bool is_in_shutdown_checkpoint(void);

extern bool is_after_shutdown_checkpoint(void);
extern bool is_after_shutdown_restartpoint(void);

#endif							/* OGEL_SHUTDOWN_CHECKPOINT_H */
