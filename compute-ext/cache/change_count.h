/*-------------------------------------------------------------------------
 *
 * change_count.h
 *	  Reading shared data without its lock (a sequence lock).
 *
 * A writer holds the data's lock exclusively, and keeps the count odd while it
 * changes the data.  A reader's copy is valid if the count was even before,
 * and is the same afterward.  Otherwise the reader takes the lock.  So
 * processes that only read never write to the same cache line (hazard H149).
 *
 * If an error leaves the count odd, readers take the lock until the next
 * change has ended.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_CHANGE_COUNT_H
#define OGEL_CHANGE_COUNT_H

#include "port/atomics.h"

/* Starts at zero. */
typedef pg_atomic_uint32 ChangeCount;

static inline void
change_begin(ChangeCount *count)
{
	pg_atomic_write_u32(count, pg_atomic_read_u32(count) | 1);
	pg_write_barrier();
}

static inline void
change_end(ChangeCount *count)
{
	pg_write_barrier();
	pg_atomic_write_u32(count, pg_atomic_read_u32(count) + 1);
}

static inline uint32
unlocked_read_begin(ChangeCount *count)
{
	uint32		before;

	pg_read_barrier();
	before = pg_atomic_read_u32(count);
	pg_read_barrier();
	return before;
}

static inline bool
unlocked_read_is_valid(ChangeCount *count, uint32 before)
{
	pg_read_barrier();
	return before % 2 == 0 && pg_atomic_read_u32(count) == before;
}

#endif							/* OGEL_CHANGE_COUNT_H */
