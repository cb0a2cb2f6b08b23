/*-------------------------------------------------------------------------
 *
 * lock_blockers.c
 *	  Finds the process that blocks a lock request, without taking a lock.
 *
 * pg_blocking_pids() locks all partitions of the lock table for each waiter,
 * which stalls a server with a long lock queue (hazard G1).  This code reads the
 * table while other processes change it.  That is safe because its entries are
 * recycled but never unmapped: each pointer is checked before it is followed,
 * and each walk is bounded.  A race yields no blocker, or a recent one.
 *
 * It runs in a thread, so it must not allocate memory or report errors.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "lock_blockers.h"
#include "miscadmin.h"
#include "storage/lock.h"
#include "storage/shmem.h"

#define READ_ONCE(type, field)	(*(type volatile *) &(field))

/* The waiters of one queue share a result, so a long queue is walked once. */
typedef struct Found
{
	LOCK	   *lock;
	LOCKMODE	mode;
	PGPROC	   *blocker;
} Found;

static Found found[16];

void
lock_blockers_reset(void)
{
	memset(found, 0, sizeof(found));
}

static PGPROC *
leader_of(PGPROC *process)
{
	PGPROC	   *leader = READ_ONCE(PGPROC *, process->lockGroupLeader);

	return leader != NULL ? leader : process;
}

static PGPROC *
conflicting_holder(LOCK *lock, LOCKMODE mode, PGPROC *waiter)
{
	/* All lock methods have the same conflicts. */
	static const LOCKTAG any = {.locktag_lockmethodid = DEFAULT_LOCKMETHOD};
	LOCKMASK	conflicts = GetLockTagsMethodTable(&any)->conflictTab[mode];
	dlist_node *node = READ_ONCE(dlist_node *, lock->procLocks.head.next);

	for (int left = 2 * MaxBackends; left > 0 && node != &lock->procLocks.head; left--)
	{
		PROCLOCK   *entry;
		PGPROC	   *holder;

		if (!ShmemAddrIsValid(node))
			break;
		entry = dlist_container(PROCLOCK, lockLink, node);
		holder = READ_ONCE(PGPROC *, entry->tag.myProc);
		if (READ_ONCE(LOCK *, entry->tag.myLock) != lock || !ShmemAddrIsValid(holder))
			break;
		if ((entry->holdMask & conflicts) != 0 && leader_of(holder) != leader_of(waiter))
			return holder;
		node = READ_ONCE(dlist_node *, node->next);
	}
	return NULL;
}

/* A request that conflicts with no holder waits for an earlier request. */
static PGPROC *
first_waiter(LOCK *lock)
{
	dlist_node *node = READ_ONCE(dlist_node *, lock->waitProcs.dlist.head.next);
	char	   *first = (char *) ProcGlobal->allProcs;

	if ((char *) node < first || (char *) node >= first + MaxBackends * sizeof(PGPROC))
		return NULL;
	return GetPGProcByNumber(((char *) node - first) / sizeof(PGPROC));
}

int
lock_blocker_of(PGPROC *waiter)
{
	LOCK	   *lock = READ_ONCE(LOCK *, waiter->waitLock);
	LOCKMODE	mode = READ_ONCE(LOCKMODE, waiter->waitLockMode);
	Found	   *cached;

	if (!ShmemAddrIsValid(lock) || mode <= NoLock || mode > MaxLockMode)
		return 0;
	cached = &found[((uintptr_t) lock / sizeof(LOCK) + mode) % lengthof(found)];
	if (cached->lock != lock || cached->mode != mode || cached->blocker == NULL ||
		leader_of(cached->blocker) == leader_of(waiter))
	{
		PGPROC	   *holder = conflicting_holder(lock, mode, waiter);

		*cached = (Found)
		{
			lock, mode, holder != NULL ? holder : first_waiter(lock)
		};
	}
	if (cached->blocker == NULL || cached->blocker == waiter)
		return 0;
	if (cached->blocker >= PreparedXactProcs)
		return BLOCKER_IS_PREPARED;
	return leader_of(cached->blocker)->pid;
}
