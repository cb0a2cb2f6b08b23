/*-------------------------------------------------------------------------
 *
 * unlogged_sequence.c
 *	  Preserves unlogged sequences across a clean stop.
 *
 * The main fork of an unlogged relation is a local file.  The next server
 * starts with a copy of the init fork, which the page server has (hazard H19).
 * A stop therefore writes the position of each unlogged sequence into its init
 * fork, as ALTER SEQUENCE does.  Branches, exports and major upgrades read the
 * same fork.  After a crash, a sequence resumes from the last clean stop.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xloginsert.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "unlogged_files.h"
#include "unlogged_sequence.h"
#include "unlogged_state.h"

static Buffer
lock_first_page(RelFileLocator rlocator, ForkNumber fork)
{
	Buffer		buffer = ReadBufferWithoutRelcache(rlocator, fork, 0, RBM_NORMAL, NULL, false);

	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	return buffer;
}

static void
save_if_sequence(RelFileLocator rlocator)
{
	Buffer		main_buffer = lock_first_page(rlocator, MAIN_FORKNUM);
	Buffer		init_buffer = lock_first_page(rlocator, INIT_FORKNUM);
	Form_pg_sequence_data current = sequence_in(main_buffer);
	Form_pg_sequence_data saved = sequence_in(init_buffer);

	if (current != NULL && saved != NULL &&
		(saved->last_value != current->last_value || saved->is_called != current->is_called))
	{
		START_CRIT_SECTION();
		saved->last_value = current->last_value;
		saved->is_called = current->is_called;
		MarkBufferDirty(init_buffer);
		log_newpage_buffer(init_buffer, true);
		END_CRIT_SECTION();
	}
	UnlockReleaseBuffer(init_buffer);
	UnlockReleaseBuffer(main_buffer);
}

/* Takes no relation locks, so all sessions must have ended. */
void
unlogged_sequences_save(void)
{
	List	   *relations = unlogged_relations();

	foreach_ptr(RelFileLocator, relation, relations)
	{
		if (unlogged_blocks(*relation, INIT_FORKNUM) == 1 && unlogged_blocks(*relation, MAIN_FORKNUM) == 1)
			save_if_sequence(*relation);
	}
}
