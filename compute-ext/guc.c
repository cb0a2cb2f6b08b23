/*-------------------------------------------------------------------------
 *
 * guc.c
 *	  Settings of the extension.
 *
 * A setting with a hook into another module is defined by that module.
 *
 * What names the branch (tenant, timeline, term, start LSN) is fixed for the
 * life of the server and given on its command line, where ALTER SYSTEM cannot
 * reach it.  The address of the page server may change while running, so that
 * a tenant can move.  There are no secrets here: every superuser can read
 * settings.  Others need not know how storage is reached.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <limits.h>

#include "guc.h"
#include "utils/guc.h"
#include "utils/pg_lsn.h"

/* In place of a term: a replica has won no election, and is never fenced. */
#define FOLLOW "follow"

bool		ogel_remote = false;
char	   *ogel_page_server_ca = NULL;
char	   *ogel_tenant = NULL;
char	   *ogel_timeline = NULL;
char	   *ogel_term = NULL;
bool		ogel_follows = false;
XLogRecPtr	ogel_start_lsn = InvalidXLogRecPtr;
int			ogel_page_server_timeout = 0;
int			ogel_request_timeout = 30000;
int			ogel_relsize_cache_size = 65536;
int			ogel_lwlsn_cache_size = -1;
int			ogel_file_cache_max_size = -1;
int			ogel_hot_pages = 32768;
int			ogel_readahead = 64;
int			ogel_max_apply_lag = 512;
int			ogel_state_save_interval = 300;

static char *start_lsn_text = NULL;
static char *expected_timeline = NULL;

static bool
check_id(char **newval, void **extra, GucSource source)
{
	if (**newval == '\0')
		return true;
	if (strlen(*newval) != 32 ||
		strspn(*newval, "0123456789abcdefABCDEF") != 32)
	{
		GUC_check_errdetail("An id consists of 32 hexadecimal digits.");
		return false;
	}
	return true;
}

/*
 * Said by whoever logs in and knows which branch is meant: the address may be
 * another compute's by now, where the same password is good.
 */
static bool
check_expected_timeline(char **newval, void **extra, GucSource source)
{
	if (**newval == '\0' || pg_strcasecmp(*newval, ogel_timeline) == 0)
		return true;
	GUC_check_errcode(ERRCODE_CANNOT_CONNECT_NOW);
	GUC_check_errmsg("this server serves another branch");
	return false;
}

static bool
check_term(char **newval, void **extra, GucSource source)
{
	size_t		len = strlen(*newval);

	if (strcmp(*newval, FOLLOW) == 0)
		return true;
	if (len > 19 || strspn(*newval, "0123456789") != len)
	{
		GUC_check_errdetail("A term is a decimal number of at most 19 digits, or \"%s\".", FOLLOW);
		return false;
	}
	return true;
}

static void
assign_term(const char *newval, void *extra)
{
	ogel_follows = strcmp(newval, FOLLOW) == 0;
}

static bool
check_start_lsn(char **newval, void **extra, GucSource source)
{
	XLogRecPtr *lsn;
	bool		failed = false;

	lsn = guc_malloc(LOG, sizeof(XLogRecPtr));
	if (lsn == NULL)
		return false;
	*lsn = InvalidXLogRecPtr;
	if (**newval != '\0')
		*lsn = pg_lsn_in_internal(*newval, &failed);
	if (failed)
	{
		guc_free(lsn);
		GUC_check_errdetail("An LSN has the form \"0/16B3740\".");
		return false;
	}
	*extra = lsn;
	return true;
}

static void
assign_start_lsn(const char *newval, void *extra)
{
	ogel_start_lsn = *(XLogRecPtr *) extra;
}

static void
define_identity(void)
{
	DefineCustomStringVariable("ogel.page_server_ca",
							   "File with the CA of the page server's certificate.", "Empty disables TLS.",
							   &ogel_page_server_ca, "", PGC_POSTMASTER, GUC_SUPERUSER_ONLY,
							   NULL, NULL, NULL);
	DefineCustomStringVariable("ogel.tenant",
							   "Id of the tenant.", NULL,
							   &ogel_tenant, "", PGC_POSTMASTER, GUC_SUPERUSER_ONLY,
							   check_id, NULL, NULL);
	DefineCustomStringVariable("ogel.timeline",
							   "Id of the timeline (branch).", NULL,
							   &ogel_timeline, "", PGC_POSTMASTER, GUC_SUPERUSER_ONLY,
							   check_id, NULL, NULL);
	DefineCustomStringVariable("ogel.term",
							   "Term in which this server was elected.", NULL,
							   &ogel_term, "", PGC_POSTMASTER, GUC_SUPERUSER_ONLY,
							   check_term, assign_term, NULL);
	DefineCustomStringVariable("ogel.start_lsn",
							   "Position at which this server's own WAL begins.",
							   "Every page read waits until the page server has WAL up to here.",
							   &start_lsn_text, "", PGC_POSTMASTER, GUC_SUPERUSER_ONLY,
							   check_start_lsn, assign_start_lsn, NULL);
}

static void
define_limits(void)
{
	DefineCustomStringVariable("ogel.expected_timeline",
							   "Rejects the connection unless the server runs the timeline with this id.", NULL,
							   &expected_timeline, "", PGC_BACKEND, GUC_NOT_IN_SAMPLE,
							   check_expected_timeline, NULL, NULL);
	DefineCustomIntVariable("ogel.page_server_timeout",
							"Maximum time to wait for an unresponsive page server.",
							"0 waits until the page server responds or the statement is canceled.",
							&ogel_page_server_timeout, 0, 0, INT_MAX,
							PGC_SIGHUP, GUC_UNIT_MS, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.request_timeout",
							"Time without a page server response after which a request is retried on a new connection.",
							NULL,
							&ogel_request_timeout, 30000, 100, INT_MAX,
							PGC_SIGHUP, GUC_UNIT_MS, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.relsize_cache_size",
							"Number of relation forks whose size is cached in shared memory.",
							NULL,
							&ogel_relsize_cache_size, 65536, 16, 64 * 1024 * 1024,
							PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.lwlsn_cache_size",
							"Number of page ranges whose last-written LSN is cached in shared memory.",
							"-1 means one for each shared buffer, and at least 131072.",
							&ogel_lwlsn_cache_size, -1, -1, 64 * 1024 * 1024,
							PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.file_cache_max_size",
							"Largest size to which the local file cache can be set while the server runs.",
							"0 disables the file cache; -1 means twice its size at startup, rounded up to a power of two of at least 1GB.  Requires 0.5 percent of this size in shared memory.",
							&ogel_file_cache_max_size, -1, -1, LARGEST_FILE_CACHE_MB,
							PGC_POSTMASTER, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.hot_pages",
							"Number of recently used pages to prewarm after a restart.",
							"0 disables prewarming.",
							&ogel_hot_pages, 32768, 0, 1024 * 1024,
							PGC_SIGHUP, GUC_UNIT_BLOCKS, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.readahead",
							"Number of blocks to prefetch in a sequential scan or an index scan.",
							"A long sequential scan prefetches up to three times as many.  0 turns readahead off.",
							&ogel_readahead, 64, 0, MAX_READAHEAD,
							PGC_USERSET, GUC_UNIT_BLOCKS, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.max_apply_lag",
							"Maximum WAL lag of the page server before writes are throttled.",
							"0 means no limit.",
							&ogel_max_apply_lag, 512, 0, INT_MAX,
							PGC_SIGHUP, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomIntVariable("ogel.state_save_interval",
							"Time between saves of statistics and free space maps, which limits their loss in a crash.",
							"They are also saved at every clean shutdown.",
							&ogel_state_save_interval, 300, 1, 86400,
							PGC_SIGHUP, GUC_UNIT_S, NULL, NULL, NULL);
}

void
guc_define(void)
{
	define_identity();
	define_limits();
}
