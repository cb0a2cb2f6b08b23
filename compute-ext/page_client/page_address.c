/*-------------------------------------------------------------------------
 *
 * page_address.c
 *	  Where the page server is now, for all processes.
 *
 * A session reads its settings anew between statements only.  One that waits
 * for a page server that has moved would never hear of it, and others wait for
 * the page that it is reading.  So the postmaster puts the setting into shared
 * memory.  It never waits for a page, and it is there in a replica and without
 * background workers too.
 *
 * The state keeper looks up the host's name: that cannot be canceled, and a
 * session would hold locks on pages meanwhile.  A new name comes into force
 * with the answer.  When the page server cannot be reached, its name may have
 * got another address.  Without a state keeper each process asks for itself.
 *
 * Whoever of the two puts an address into force says so in a file.  The
 * supervisor reports that one, and needs no session for it (hazard H92).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/file_perm.h"
#include "guc.h"
#include "miscadmin.h"
#include "name_lookup.h"
#include "page_address.h"
#include "port/atomics.h"
#include "postmaster/interrupt.h"
#include "storage/latch.h"
#include "storage/shmem.h"
#include "utils/guc.h"
#include "utils/timestamp.h"

/* Between two questions for the same name */
#define SHORTEST_INTERVAL_MS	1000

/* Between two looks for a new address */
#define SHORT_LOOK_MS	50
#define LONG_LOOK_MS	500

/* Also in compute/src/postgres/conf_file.rs */
#define RECEIPT_FILE	"ogel_page_server"

typedef struct Address
{
	char		text[MAX_ADDRESS_SIZE];
	char		numeric[NUMERIC_SIZE];
} Address;

/*
 * An address that one process writes and all read.  It has no lock, because
 * the postmaster must not depend on a child that dies while it holds one.
 */
typedef struct Posting
{
	pg_atomic_uint32 version;	/* its lowest bit chooses the valid copy */
	Address		copies[2];
} Posting;

typedef struct PageAddress
{
	Posting		setting;		/* by the postmaster */
	Posting		looked_up;		/* by the state keeper; empty at first */
	pg_atomic_uint32 failures;	/* to reach it */
	Latch	   *keeper;			/* the state keeper's, once it runs */
} PageAddress;

/* The setting, and the last address that this process has read from it */
static char *page_server_setting = NULL;
static char ogel_page_server[MAX_ADDRESS_SIZE] = "";

static PageAddress *shared = NULL;
static bool am_keeper = false;

/* This process's copy of what is in force */
static Address current;
static bool setting_is_name = false;
static uint32 generation = 0;

Size
page_address_shmem_size(void)
{
	return sizeof(PageAddress);
}

/*
 * Splits "host:port"; an IPv6 address stands in brackets.  False when the
 * text is not of that form or a part does not fit.
 */
bool
split_address(const char *address, char *host, size_t hostsize,
			  char *port, size_t portsize)
{
	const char *colon = strrchr(address, ':');
	const char *begin = address;
	size_t		len;
	char	   *end;
	long		number;

	if (colon == NULL)
		return false;
	len = colon - address;
	if (address[0] == '[')
	{
		if (len < 3 || address[len - 1] != ']')
			return false;
		begin++;
		len -= 2;
	}
	if (len == 0 || len >= hostsize)
		return false;
	number = strtol(colon + 1, &end, 10);
	if (end == colon + 1 || *end != '\0' || number < 1 || number > 65535)
		return false;

	memcpy(host, begin, len);
	host[len] = '\0';
	return snprintf(port, portsize, "%ld", number) < (int) portsize;
}

static bool
has_name(const char *address)
{
	char		host[256];
	char		port[8];
	struct in6_addr number;

	return split_address(address, host, sizeof(host), port, sizeof(port)) &&
		inet_pton(AF_INET, host, &number) != 1 && inet_pton(AF_INET6, host, &number) != 1;
}

static void
post(Posting *posting, const char *text, const char *numeric)
{
	Address    *next = &posting->copies[(pg_atomic_read_u32(&posting->version) + 1) & 1];

	strlcpy(next->text, text, sizeof(next->text));
	strlcpy(next->numeric, numeric, sizeof(next->numeric));
	/* this is a full barrier */
	pg_atomic_fetch_add_u32(&posting->version, 1);
}

/* Returns the version that it has read. */
static uint32
read_posting(Posting *posting, Address *address)
{
	uint32		version;

	do
	{
		version = pg_atomic_read_u32(&posting->version);
		pg_read_barrier();
		*address = posting->copies[version & 1];
		pg_read_barrier();
	} while (version != pg_atomic_read_u32(&posting->version));
	return version;
}

static void
refresh_current(void)
{
	static uint32 setting_version = 0;
	static uint32 looked_up_version = 0;
	Address		setting;
	Address		looked_up;
	Address    *in_force = &setting;

	if (setting_version == pg_atomic_read_u32(&shared->setting.version) &&
		looked_up_version == pg_atomic_read_u32(&shared->looked_up.version))
		return;
	setting_version = read_posting(&shared->setting, &setting);
	looked_up_version = read_posting(&shared->looked_up, &looked_up);
	if (looked_up.text[0] != '\0' && has_name(setting.text))
		in_force = &looked_up;

	/*
	 * where only the name has another address, connections that work are good
	 * ones
	 */
	if (strcmp(current.text, in_force->text) != 0)
		generation++;
	current = *in_force;
	setting_is_name = has_name(setting.text);
}

/* A rename over another file makes ext4 write to the disk.  An exchange does not. */
static bool
replace_receipt(const char *beside)
{
	struct stat old;

	/* it would also move a folder, which is then in the way of the next file */
	if (lstat(RECEIPT_FILE, &old) == 0 && S_ISREG(old.st_mode) &&
		renameat2(AT_FDCWD, beside, AT_FDCWD, RECEIPT_FILE, RENAME_EXCHANGE) == 0)
		return unlink(beside) == 0;
	return rename(beside, RECEIPT_FILE) == 0;
}

/* Whole or not at all.  It never throws: the postmaster calls it. */
static void
write_receipt(void)
{
	const char *beside = am_keeper ? RECEIPT_FILE ".keeper" : RECEIPT_FILE ".new";
	int			fd = open(beside, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, pg_file_create_mode);
	ssize_t		size = strlen(current.text);

	if (fd < 0 || write(fd, current.text, size) != size || !replace_receipt(beside))
		ereport(LOG,
				(errcode_for_file_access(),
				 errmsg("could not write file \"%s\": %m", RECEIPT_FILE),
				 errdetail("The supervisor cannot determine which page server is in use.")));
	if (fd >= 0)
		close(fd);
}

/* The other writer may overtake this one, so it looks again afterwards. */
static void
tell_supervisor(void)
{
	uint32		told;

	do
	{
		refresh_current();
		told = generation;
		write_receipt();
		refresh_current();
	} while (told != generation);
}

/* This process has read the setting.  Only the postmaster's value is shared. */
static void
page_address_assigned(void)
{
	if (IsUnderPostmaster || shared == NULL)
		return;
	post(&shared->setting, ogel_page_server, "");
	tell_supervisor();
}

static bool
check_page_server(char **newval, void **extra, GucSource source)
{
	char		host[256];
	char		port[8];

	if (**newval == '\0')
		return true;
	if (strlen(*newval) >= MAX_ADDRESS_SIZE ||
		!split_address(*newval, host, sizeof(host), port, sizeof(port)))
	{
		GUC_check_errdetail("The address must have the form \"host:port\".");
		GUC_check_errhint("Write an IPv6 address in brackets: \"[::1]:6400\".");
		return false;
	}
	return true;
}

/*
 * A parallel worker sets every variable to its default before it takes over
 * its leader's values, and check hooks of variables that come first read
 * catalogs.  So an empty value never replaces an address: the server either
 * has one from its start on or never gets one.
 */
static void
assign_page_server(const char *newval, void *extra)
{
	if (*newval == '\0')
		return;
	strlcpy(ogel_page_server, newval, sizeof(ogel_page_server));
	page_address_assigned();
}

void
page_address_define(void)
{
	DefineCustomStringVariable("ogel.page_server",
							   "Address of the page server, \"host:port\".",
							   "If empty at server start, all relations are stored in local files.",
							   &page_server_setting, "", PGC_SIGHUP, GUC_SUPERUSER_ONLY,
							   check_page_server, assign_page_server, page_address);
}

void
page_address_shmem_init(void)
{
	bool		found;

	shared = ShmemInitStruct("ogel page server address", sizeof(PageAddress), &found);
	if (found)
		return;
	memset(shared, 0, sizeof(PageAddress));
	pg_atomic_init_u32(&shared->setting.version, 0);
	pg_atomic_init_u32(&shared->looked_up.version, 0);
	pg_atomic_init_u32(&shared->failures, 0);
	page_address_assigned();
}

/* The setting, as it was when its name was asked for last */
static char asked[MAX_ADDRESS_SIZE];

/* Of several addresses, each failure tries the next. */
static void
ask(const char *setting, uint32 failures)
{
	char		host[256];
	char		port[8];

	strlcpy(asked, setting, sizeof(asked));
	if (split_address(asked, host, sizeof(host), port, sizeof(port)))
		name_lookup_begin(host, failures);
}

static void
publish(const char *numeric)
{
	Address		before;
	bool		moved;

	(void) read_posting(&shared->looked_up, &before);
	moved = strcmp(before.text, asked) != 0;

	/*
	 * without an answer, sessions go on with the old one, or wait for the
	 * next try
	 */
	if (!moved && (numeric[0] == '\0' || strcmp(numeric, before.numeric) == 0))
		return;
	post(&shared->looked_up, asked, numeric);
	if (moved && has_name(asked))
		tell_supervisor();
}

void
page_address_keep(void)
{
	static uint32 failures_seen = 0;
	static TimestampTz asked_at = 0;
	uint32		failures = pg_atomic_read_u32(&shared->failures);
	Address		setting;
	char		numeric[NUMERIC_SIZE] = "";

	am_keeper = true;
	shared->keeper = MyLatch;
	(void) read_posting(&shared->setting, &setting);
	if (strcmp(asked, setting.text) != 0 ||
		(!name_lookup_is_open() && failures != failures_seen &&
		 TimestampDifferenceExceeds(asked_at, GetCurrentTimestamp(), SHORTEST_INTERVAL_MS)))
	{
		failures_seen = failures;
		asked_at = GetCurrentTimestamp();
		ask(setting.text, failures);
	}
	if (name_lookup_take(numeric))
		publish(numeric);
}

void
page_address_failed(void)
{
	Latch	   *keeper = shared->keeper;

	pg_atomic_fetch_add_u32(&shared->failures, 1);
	if (keeper != NULL && !am_keeper)
		SetLatch(keeper);
}

/*
 * The sessions of hundreds of servers wait when a page server is lost, and its
 * successor needs the processors.  A session is woken by the signal that follows
 * a new setting.  Parallel workers ignore that signal, and none tells that a name
 * has got another address.
 */
int
page_address_interval_ms(void)
{
	bool		is_woken = MyBackendType == B_BACKEND && !ConfigReloadPending && !setting_is_name;

	return is_woken ? LONG_LOOK_MS : SHORT_LOOK_MS;
}

uint32
page_address_generation(void)
{
	/* the state keeper reads pages too, and nobody else would end its wait */
	if (am_keeper)
		page_address_keep();
	refresh_current();
	return generation;
}

const char *
page_address(void)
{
	if (shared == NULL)
		return ogel_page_server;
	refresh_current();
	return current.text;
}

const char *
page_address_numeric(void)
{
	refresh_current();
	return current.numeric;
}

bool
page_address_is_awaited(void)
{
	refresh_current();
	/* before the state keeper runs, whoever needs pages has to ask */
	return current.numeric[0] == '\0' && shared->keeper != NULL && has_name(current.text);
}
