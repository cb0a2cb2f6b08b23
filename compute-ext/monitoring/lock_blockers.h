/*-------------------------------------------------------------------------
 *
 * lock_blockers.h
 *	  Finds the process that blocks a lock request, without taking a lock.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_LOCK_BLOCKERS_H
#define OGEL_LOCK_BLOCKERS_H

#include "storage/proc.h"

/* The blocker is a prepared transaction, which has no process. */
#define BLOCKER_IS_PREPARED	(-1)

/* Call before each pass over the processes. */
extern void lock_blockers_reset(void);

/* Returns 0 if the process does not wait, or if its lock has just changed. */
extern int	lock_blocker_of(PGPROC *waiter);

#endif							/* OGEL_LOCK_BLOCKERS_H */
