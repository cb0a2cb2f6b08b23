/*-------------------------------------------------------------------------
 *
 * ogel.c
 *	  Start of the extension: settings, shared memory, hooks, and the checks
 *	  without which a server must not run.
 *
 * Loaded with shared_preload_libraries = 'ogel'.  With an empty
 * ogel.page_server nothing is installed and the server works on local files.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/rmgr.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "activity.h"
#include "backpressure.h"
#include "base_backup.h"
#include "cache_warming.h"
#include "counters.h"
#include "crc_lanes.h"
#include "cron_roles.h"
#include "cron_transactions.h"
#include "disposable.h"
#include "explain.h"
#include "extension_workers.h"
#include "extent_fill.h"
#include "file_cache.h"
#include "first_pages.h"
#include "fmgr.h"
#include "fork.h"
#include "free_numbers.h"
#include "guc.h"
#include "host_limits.h"
#include "hot_pages.h"
#include "kept_cache.h"
#include "listen_feed.h"
#include "local_pages.h"
#include "loopback.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "ogel_smgr.h"
#include "overdue_autovacuum.h"
#include "owner_co_owners.h"
#include "owner_cron.h"
#include "owner_event_triggers.h"
#include "owner_grants.h"
#include "owner_row_security.h"
#include "owner_settings.h"
#include "page_address.h"
#include "page_token.h"
#include "plan_prefetch.h"
#include "postmaster/postmaster.h"
#include "prefix_link.h"
#include "processor_share.h"
#include "publish.h"
#include "quorum_probe.h"
#include "read_after.h"
#include "read_after_replay.h"
#include "read_only.h"
#include "relation_fill.h"
#include "relsize.h"
#include "remote_slru.h"
#include "replay.h"
#include "replay_refusals.h"
#include "replication/syncrep.h"
#include "replication/walsender_private.h"
#include "session_password.h"
#include "session_report.h"
#include "session_ticket.h"
#include "shutdown_checkpoint.h"
#include "slot_state.h"
#include "smgr_select.h"
#include "spill_files.h"
#include "state_keeper.h"
#include "statement_texts.h"
#include "storage/ipc.h"
#include "storage/lwlock.h"
#include "storage/shmem.h"
#include "supervisor.h"
#include "unlogged_tables.h"
#include "upgrade.h"
#include "utility.h"
#include "utils/guc.h"
#include "wal_arrival.h"
#include "worker_exits.h"

PG_MODULE_MAGIC;

/* The slot of the supervisor's walsender */
#define QUORUM_SLOT_NAME	"ogel"

static shmem_request_hook_type next_shmem_request_hook = NULL;
static shmem_startup_hook_type next_shmem_startup_hook = NULL;

/*
 * PostgreSQL only warns about an invalid setting of a preloaded library, and
 * the supervisor reads that warning from the log.  Warnings are therefore
 * logged until all libraries are loaded, and this level applies afterward.
 */
static int	configured_log_level;

void		_PG_init(void);

static void
define_settings(void)
{
	page_address_define();
	guc_define();
	file_cache_define();
	disposable_define();
	extension_workers_define();
	fork_define();
	owner_cron_define();
	publish_define();
	read_after_define();
	read_only_define();
	session_report_define();
	unlogged_tables_define();
	quorum_probe_define();
	cache_warming_define();
	MarkGUCPrefixReserved("ogel");
}

static void
require_setting(const char *name, bool is_set)
{
	if (!is_set)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("\"%s\" is not set", name),
				 errdetail("With \"%s\" set, the server must know its branch and where its own WAL begins.",
						   "ogel.page_server"),
				 errhint("Start the server through its supervisor, or leave \"%s\" empty.",
						 "ogel.page_server")));
}

/*
 * Settings under which data would be lost.  All libraries have been loaded
 * and all settings read.
 */
static void
check_server(void)
{
	require_setting("ogel.tenant", *ogel_tenant != '\0');
	require_setting("ogel.timeline", *ogel_timeline != '\0');
	require_setting("ogel.term", *ogel_term != '\0');
	require_setting("ogel.start_lsn", ogel_start_lsn != InvalidXLogRecPtr);

	if (wal_level < WAL_LEVEL_REPLICA)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("\"wal_level\" must be \"replica\" or \"logical\""),
				 errdetail("With \"minimal\", the WAL lacks changes that are needed to reconstruct pages.")));

	for (int id = RM_MIN_CUSTOM_ID; id <= RM_MAX_CUSTOM_ID; id++)
	{
		if (RmgrIdExists(id))
			ereport(FATAL,
					(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
					 errmsg("custom WAL resource manager \"%s\" is not supported", GetRmgr(id).rm_name),
					 errdetail("The page server cannot replay its records, so its pages would be lost."),
					 errhint("Remove the library that registers it from \"%s\".",
							 "shared_preload_libraries")));
	}
}

/*
 * After a crash of a backend the postmaster would start over in place, with
 * these caches empty, and the page server could answer with stale pages.
 */
static void
refuse_restart_in_place(void)
{
	static bool started = false;

	if (restart_after_crash)
		ereport(FATAL,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("\"restart_after_crash\" must be off"),
				 errdetail("A data directory is valid for only one server run, because a crash loses the state of unfinished writes.")));
	if (started)
		ereport(FATAL,
				(errmsg("the server cannot be restarted in this data directory"),
				 errhint("Start a new server with a new data directory.")));
	started = true;
}

/*
 * Readers of WAL get no further than the quorum's flush, and the supervisor's
 * first report of that may come after the first client.  The WAL up to the
 * start is on the quorum: the page server, which made this data folder from it,
 * reads no other.
 */
static void
begin_quorum_flush(void)
{
	if (!ogel_follows)
		WalSndCtl->lsn[SYNC_REP_WAIT_FLUSH] = lsn_record_end(ogel_start_lsn);
}

static void
shmem_request(void)
{
	log_min_messages = configured_log_level;
	if (next_shmem_request_hook)
		next_shmem_request_hook();
	extension_workers_collect();
	RequestAddinShmemSpace(lwlsn_shmem_size());
	RequestAddinShmemSpace(relsize_shmem_size());
	RequestAddinShmemSpace(free_numbers_shmem_size());
	RequestAddinShmemSpace(local_pages_shmem_size());
	RequestAddinShmemSpace(page_address_shmem_size());
	RequestAddinShmemSpace(backpressure_shmem_size());
	RequestAddinShmemSpace(counters_shmem_size());
	RequestAddinShmemSpace(activity_shmem_size());
	RequestAddinShmemSpace(extent_fill_shmem_size());
	RequestAddinShmemSpace(relation_fill_shmem_size());
	RequestAddinShmemSpace(hot_pages_shmem_size());
	RequestAddinShmemSpace(first_pages_shmem_size());
	RequestAddinShmemSpace(replay_wait_shmem_size());
	relsize_shmem_request();
	remote_slru_shmem_request();
	file_cache_shmem_request();
}

static void
shmem_startup(void)
{
	if (next_shmem_startup_hook)
		next_shmem_startup_hook();
	if (!IsUnderPostmaster)
	{
		check_server();
		refuse_restart_in_place();
		base_backup_refuse();
		begin_quorum_flush();
	}
	LWLockAcquire(AddinShmemInitLock, LW_EXCLUSIVE);
	lwlsn_shmem_init();
	relsize_shmem_init();
	remote_slru_shmem_init();
	free_numbers_shmem_init();
	local_pages_shmem_init();
	page_address_shmem_init();
	backpressure_shmem_init();
	file_cache_shmem_init();
	kept_cache_adopt();
	counters_shmem_init();
	activity_shmem_init();
	extent_fill_shmem_init();
	relation_fill_shmem_init();
	hot_pages_shmem_init();
	first_pages_shmem_init();
	replay_wait_shmem_init();
	shutdown_checkpoint_shmem_init();
	unlogged_tables_shmem_init();
	LWLockRelease(AddinShmemInitLock);
	if (!IsUnderPostmaster)
		wal_arrival_await();
}

void
_PG_init(void)
{
	if (!process_shared_preload_libraries_in_progress)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("\"%s\" must be loaded via \"%s\"", "ogel", "shared_preload_libraries")));

	configured_log_level = log_min_messages;
	/* In the server log, LOG ranks above ERROR. */
	if (log_min_messages > WARNING || log_min_messages == LOG)
		log_min_messages = WARNING;

	prefix_link_follow();
	upgrade_install();
	owner_event_triggers_install();
	define_settings();
	page_token_receive();
	ogel_remote = *page_address() != '\0';
	if (ogel_remote || IsBinaryUpgrade)
		loopback_install();
	if (!ogel_remote)
	{
		log_min_messages = configured_log_level;
		return;
	}

	quorum_commit = true;
	quorum_slot_name = QUORUM_SLOT_NAME;

	next_shmem_request_hook = shmem_request_hook;
	shmem_request_hook = shmem_request;
	next_shmem_startup_hook = shmem_startup_hook;
	shmem_startup_hook = shmem_startup;
	crc_lanes_init();
	smgr_select_install(ogel_smgr_install());
	/* First, because it runs some COPY statements without the earlier hooks. */
	owner_row_security_install();
	/* Next, so that no hook writes between it and PostgreSQL's check. */
	read_only_install();
	utility_install();
	backpressure_install();
	base_backup_install();
	disposable_install();
	explain_install();
	statement_texts_install();
	fork_install();
	host_limits_install();
	spill_files_install();
	overdue_autovacuum_install();
	worker_exits_install();
	cron_roles_install();
	cron_transactions_install();
	owner_co_owners_install();
	owner_cron_install();
	owner_grants_install();
	owner_settings_install();
	plan_prefetch_install();
	publish_install();
	read_after_install();
	slot_state_install();
	state_keeper_register();
	supervisor_install();
	activity_install();
	session_password_install();
	session_ticket_install();
	listen_feed_install();
	processor_share_install();
	if (ogel_follows)
		replay_install();
	if (ogel_follows || ogel_read_only)
		replay_refusals_install();
}
