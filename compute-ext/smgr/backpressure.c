/*-------------------------------------------------------------------------
 *
 * backpressure.c
 *	  Slows writers down when the page server falls behind.
 *
 * Reads wait until the page server has ingested the WAL they depend on, so
 * its lag becomes everybody's latency; and WAL that the quorum has not taken
 * stays on this server's disk.  The lag is the distance between the insert
 * position and the position the page server has applied.
 *
 * From half of ogel.max_apply_lag on, a process pauses in proportion to the WAL
 * it has written itself, the longer per byte the greater the lag: the lag
 * settles where WAL is written as fast as it is applied, and a small transaction
 * beside a bulk load pays for its own bytes only.  At ogel.max_apply_lag
 * everybody who writes waits.  Below half nobody does: a burst is ingested when
 * it is over, and whoever reads a page waits only if the burst has changed it.
 *
 * The places: where a command serves interrupts after it has written some WAL,
 * so a single statement keeps within the bound too; the start of each statement
 * that writes, so small ones do; and the callbacks that extend relations, for
 * what writes much without serving interrupts, such as large objects by the
 * fast path.  Evicting other processes' pages costs nothing here.
 *
 * The applied position is what the supervisor reports as "apply" through its
 * walsender.  While none is attached, WAL goes nowhere: the last report
 * counts.  The position goes back when another page server takes over (hazard
 * H93).
 *
 * The callbacks may be called under locks on pages.  If the supervisor has to
 * attach anew, its walsender might need such a page to authenticate; so a wait
 * under locks ends after a second, which is slow enough.
 *
 * At all these places the WAL of bulk work is sent on its way while it is made:
 * its lag begins where it is written, not where it is committed.
 *
 * Independently of that, a quorum of safekeepers limits the rate of WAL while
 * the backlog of the archive threatens their disks (hazard H146).  All writers
 * share that rate.  It makes them pause, but never wait for anything.
 *
 * Processes whose work drains the lag or ends the server do not wait: the
 * checkpointer, the background writer, walsenders, the state keeper.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "backpressure.h"
#include "executor/executor.h"
#include "executor/instrument.h"
#include "guc.h"
#include "interrupts.h"
#include "miscadmin.h"
#include "port/atomics.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/latch.h"
#include "storage/shmem.h"
#include "utils/timestamp.h"
#include "waits.h"

#define POLL_INTERVAL_MS	10
#define LOG_AFTER_MS		10000
#define LONGEST_WAIT_UNDER_LOCK_MS	1000

/* Pauses begin at this part of the largest lag */
#define PAUSES_BEGIN_AT		0.5
/* Just below the largest lag a process may write 1 MB of WAL per second */
#define LONGEST_PAUSE_US_PER_BYTE	1.0
#define SHORTEST_PAUSE_US	1000
#define LONGEST_PAUSE_US	100000
/* WAL that a process writes before it looks at the lag, wherever it is, bytes */
#define BYTES_BETWEEN_LOOKS	(64 * 1024)

/* WAL of all processes after which one looks for a new rate limit, bytes */
#define BYTES_BETWEEN_RATE_LOOKS	(1024 * 1024)
/* No writer pauses longer for the rate limit; it may hold locks */
#define LONGEST_RATE_PAUSE_US	(LONGEST_WAIT_UNDER_LOCK_MS * 1000)

/* WAL of a process of which the WAL writer hears at once, bytes */
#define ANNOUNCED_BYTES	(256 * 1024)

typedef struct Backpressure
{
	pg_atomic_uint64 applied;	/* not before this server's start */
	pg_atomic_uint64 rate_look_at;	/* insert position of the next look */
	pg_atomic_uint64 paid_until;	/* time at which the rate limit permits
									 * all WAL written so far, monotonic us */
} Backpressure;

static Backpressure *shared = NULL;
static ExecutorStart_hook_type next_executor_start = NULL;
static process_interrupts_hook_type next_process_interrupts = NULL;

Size
backpressure_shmem_size(void)
{
	return sizeof(Backpressure);
}

void
backpressure_shmem_init(void)
{
	bool		found;

	shared = ShmemInitStruct("ogel backpressure", sizeof(Backpressure), &found);
	if (!found)
	{
		pg_atomic_init_u64(&shared->applied, ogel_start_lsn);
		pg_atomic_init_u64(&shared->rate_look_at, 0);
		pg_atomic_init_u64(&shared->paid_until, 0);
	}
}

/* Looks up what the synchronous walsender has heard. */
static XLogRecPtr
refresh_applied(void)
{
	XLogRecPtr	applied = InvalidXLogRecPtr;

	for (int i = 0; i < max_wal_senders; i++)
	{
		WalSnd	   *walsnd = &WalSndCtl->walsnds[i];

		SpinLockAcquire(&walsnd->mutex);
		if (walsnd->pid != 0 && walsnd->sync_standby_priority > 0)
			applied = Max(applied, walsnd->apply);
		SpinLockRelease(&walsnd->mutex);
	}
	if (applied == InvalidXLogRecPtr)
		return pg_atomic_read_u64(&shared->applied);
	applied = Max(applied, ogel_start_lsn);
	pg_atomic_write_u64(&shared->applied, applied);
	return applied;
}

XLogRecPtr
backpressure_applied(void)
{
	return refresh_applied();
}

uint64
backpressure_limit(void)
{
	return (uint64) ogel_max_apply_lag * 1024 * 1024;
}

/*
 * The lag as a part of the largest one.  What was heard last is looked up
 * only when it would matter.
 */
static double
relative_lag(XLogRecPtr inserted)
{
	double		limit = (double) backpressure_limit();
	XLogRecPtr	applied = pg_atomic_read_u64(&shared->applied);

	if (inserted > applied && (inserted - applied) / limit > PAUSES_BEGIN_AT)
		applied = refresh_applied();
	return inserted > applied ? (inserted - applied) / limit : 0;
}

static bool
must_not_wait(void)
{
	return CritSectionCount > 0 || am_walsender ||
		(MyBackendType != B_BACKEND && MyBackendType != B_BG_WORKER &&
		 MyBackendType != B_AUTOVAC_WORKER) ||
		RecoveryInProgress() || !interrupts_may_raise();
}

/* Waits until the lag is below the largest one. */
static void
wait_for_page_server(void)
{
	TimestampTz since = GetCurrentTimestamp();
	bool		logged = false;

	do
	{
		interrupts_sleep(POLL_INTERVAL_MS, wait_event_of(WAIT_BACKPRESSURE));
		if (InterruptHoldoffCount > 0 &&
			TimestampDifferenceExceeds(since, GetCurrentTimestamp(), LONGEST_WAIT_UNDER_LOCK_MS))
			break;
		if (!logged && TimestampDifferenceExceeds(since, GetCurrentTimestamp(), LOG_AFTER_MS))
		{
			logged = true;
			ereport(LOG,
					(errmsg("throttling writes: the page server is more than %d MB of WAL behind",
							ogel_max_apply_lag),
					 errdetail("WAL is written up to %X/%X, acknowledged by a safekeeper quorum up to %X/%X, and applied up to %X/%X.",
							   LSN_FORMAT_ARGS(GetXLogInsertRecPtr()),
							   LSN_FORMAT_ARGS(GetFlushRecPtr(NULL)),
							   LSN_FORMAT_ARGS(pg_atomic_read_u64(&shared->applied))),
					 errhint("Check the safekeepers and the page server.")));
		}
	} while (relative_lag(GetXLogInsertRecPtr()) >= 1);
}

/*
 * The limit in bytes per second, or 0.  The supervisor sends it negated, in
 * place of the time of its reply.
 */
static int64
wal_rate_limit(XLogRecPtr inserted)
{
	int64		limit = 0;

	if (inserted < pg_atomic_read_u64(&shared->rate_look_at))
		return 0;
	for (int i = 0; i < max_wal_senders; i++)
	{
		WalSnd	   *walsnd = &WalSndCtl->walsnds[i];

		SpinLockAcquire(&walsnd->mutex);
		if (walsnd->pid != 0 && walsnd->sync_standby_priority > 0 && walsnd->replyTime < 0)
			limit = -walsnd->replyTime;
		SpinLockRelease(&walsnd->mutex);
	}
	if (limit == 0)
		pg_atomic_write_u64(&shared->rate_look_at, inserted + BYTES_BETWEEN_RATE_LOOKS);
	return limit;
}

/* Charges this process's WAL to the shared rate, and pauses until it is due. */
static void
keep_to_rate(int64 limit, uint64 written)
{
	uint64		before = pg_atomic_read_u64(&shared->paid_until);
	uint64		now;
	uint64		due;
	instr_time	begin;

	INSTR_TIME_SET_CURRENT(begin);
	now = INSTR_TIME_GET_MICROSEC(begin);
	do
	{
		due = Max(before, now) + (uint64) (1e6 * written / limit);
		due = Min(due, now + LONGEST_RATE_PAUSE_US);
	} while (!pg_atomic_compare_exchange_u64(&shared->paid_until, &before, due));
	if (due - now < SHORTEST_PAUSE_US)
		return;
	interrupts_sleep((due - now) / 1000, wait_event_of(WAIT_BACKPRESSURE));
	counters_wait(WAIT_BACKPRESSURE, microseconds_since(begin));
}

/*
 * WAL leaves this server when it is flushed here.  The WAL writer sees to that
 * every wal_writer_delay; a bulk load or an index build fills the WAL buffers
 * in less, and its commit would wait until all of that has travelled.  So the
 * WAL writer is told of it piece by piece, as asynchronous commits do: it wakes
 * when there is wal_writer_flush_after to be flushed.
 */
static void
announce_wal(void)
{
	static XLogRecPtr announced = InvalidXLogRecPtr;

	if (XactLastRecEnd < announced + ANNOUNCED_BYTES)
		return;
	announced = XactLastRecEnd;
	XLogSetAsyncXactLSN(XactLastRecEnd);
}

/* Called where this process is about to write WAL, or has done so. */
void
backpressure_wait(void)
{
	static uint64 accounted = 0;	/* of this process's WAL, bytes */
	static double owed_us = 0;
	uint64		written = pgWalUsage.wal_bytes - accounted;
	XLogRecPtr	inserted;
	int64		rate_limit;
	double		lag;
	instr_time	begin;

	wal_interrupt_at = pgWalUsage.wal_bytes + BYTES_BETWEEN_LOOKS;
	if (must_not_wait())
		return;
	announce_wal();
	accounted = pgWalUsage.wal_bytes;
	inserted = GetXLogInsertRecPtr();
	rate_limit = wal_rate_limit(inserted);
	if (rate_limit > 0 && written > 0)
		keep_to_rate(rate_limit, written);
	lag = ogel_max_apply_lag == 0 ? 0 : relative_lag(inserted);
	if (lag <= PAUSES_BEGIN_AT)
	{
		owed_us = 0;
		return;
	}

	INSTR_TIME_SET_CURRENT(begin);
	if (lag >= 1)
		wait_for_page_server();
	else
	{
		double		excess = (lag - PAUSES_BEGIN_AT) / (1 - PAUSES_BEGIN_AT);

		owed_us += LONGEST_PAUSE_US_PER_BYTE * excess * excess * excess * written;
		if (owed_us < SHORTEST_PAUSE_US)
			return;
		interrupts_sleep(Min(owed_us, LONGEST_PAUSE_US) / 1000, wait_event_of(WAIT_BACKPRESSURE));
	}
	owed_us = 0;
	counters_wait(WAIT_BACKPRESSURE, microseconds_since(begin));
}

/*
 * Interrupts are served within loops that wait for the latch, too, after they
 * have looked at what they wait for: for a condition variable, or for a lock and
 * its deadlock check.  What set the latch during our sleep must not be lost.
 */
static void
process_interrupts(void)
{
	if (pgWalUsage.wal_bytes >= wal_interrupt_at)
	{
		backpressure_wait();
		SetLatch(MyLatch);
	}
	if (next_process_interrupts)
		next_process_interrupts();
}

static void
executor_start(QueryDesc *queryDesc, int eflags)
{
	if (queryDesc->operation != CMD_SELECT)
		backpressure_wait();
	if (next_executor_start)
		next_executor_start(queryDesc, eflags);
	else
		standard_ExecutorStart(queryDesc, eflags);
}

void
backpressure_install(void)
{
	next_executor_start = ExecutorStart_hook;
	ExecutorStart_hook = executor_start;
	next_process_interrupts = process_interrupts_hook;
	process_interrupts_hook = process_interrupts;
	wal_interrupt_at = BYTES_BETWEEN_LOOKS;
}
