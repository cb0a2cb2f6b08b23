/*-------------------------------------------------------------------------
 *
 * session_ticket.c
 *	  Lets the proxy's sessions in again.
 *
 * A session of the proxy continues in another backend after its database was
 * suspended, and that backend authenticates it again.  By then, the role may
 * have another name or a lower connection limit.  So each login gives the proxy
 * a ticket, which later opens a backend for the same role, by its OID, in the
 * same database of the same branch.
 *
 *	  ogel.ticket: ROLE.IS_SUPERUSER.PASSWORD_TAG.SIGNATURE
 *
 * pg_terminate_backend() cannot reach a client that has no backend.  A ticket
 * is therefore refused once the role has another password, or has lost the
 * right to log in (session_login.c).
 *
 * It is signed with a secret that each database has from its beginning, that
 * no SQL shows, and that the next server of the branch knows too.
 *
 * Tickets can be read on their way, and by whoever logs in without the proxy.
 * So none is good by itself: who shows one must also have the secret that the
 * platform gives to this server and to the proxies.  Both sides prove that by
 * SCRAM, as they would prove to know a password, and nobody can repeat what
 * they say.  A server that was given no secret asks for the password.
 *
 * The ticket "diagnosis" needs no signature, only that secret.  The control
 * plane presents it when clients have all connections (hazard G11).
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_control.h"
#include "common/hmac.h"
#include "common/scram-common.h"
#include "common/sha2.h"
#include "compat.h"
#include "guc.h"
#include "libpq/auth.h"
#include "libpq/libpq-be.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "libpq/sasl.h"
#include "libpq/scram.h"
#include "miscadmin.h"
#include "page_token.h"
#include "postmaster/postmaster.h"
#include "session_login.h"
#include "session_ticket.h"
#include "storage/ipc.h"
#include "storage/smgr.h"
#include "utils/backend_status.h"
#include "utils/builtins.h"
#include "utils/memutils.h"
#include "utils/resowner.h"

#define SIGNATURE_LENGTH	(2 * PG_SHA256_DIGEST_LENGTH)
#define TAG_LENGTH	16
/* Role, one digit and the tag, separated by dots */
#define MAX_ABOUT	(16 + TAG_LENGTH)

/* Also the salt: in proxy/src/server.rs, too */
static const char TICKET[] = "ogel.ticket";

/* Also in control-plane/operations/src/sql/reserved.rs */
static const char DIAGNOSIS[] = "diagnosis";

static ClientAuthentication_hook_type next_hook = NULL;
static smgr_init_hook_type next_init_hook = NULL;

/* What this session has shown, until it has proven the rest. */
static const char *shown = NULL;
static int	own_family = AF_UNSPEC;

static bool
sign(const char *about, char *signature)
{
	const char *parts[] = {TICKET, ogel_timeline, MyProcPort->database_name, about};
	uint8		digest[PG_SHA256_DIGEST_LENGTH];
	pg_hmac_ctx *context;
	bool		good;
	ResourceOwner before = CurrentResourceOwner;

	/* Before authentication there is none, and OpenSSL's memory needs one. */
	if (before == NULL)
		CurrentResourceOwner = ResourceOwnerCreate(NULL, "ogel ticket");
	context = pg_hmac_create(PG_SHA256);
	good = context != NULL &&
		pg_hmac_init(context, (uint8 *) GetMockAuthenticationNonce(), MOCK_AUTH_NONCE_LEN) >= 0;

	for (int i = 0; good && i < lengthof(parts); i++)
		good = pg_hmac_update(context, (const uint8 *) parts[i], strlen(parts[i]) + 1) >= 0;
	good = good && pg_hmac_final(context, digest, sizeof(digest)) >= 0;
	pg_hmac_free(context);
	if (before == NULL)
	{
		ResourceOwner own = CurrentResourceOwner;

		CurrentResourceOwner = NULL;
		ResourceOwnerDelete(own);
	}
	if (good)
		signature[hex_encode((const char *) digest, sizeof(digest), signature)] = '\0';
	return good;
}

static bool
is_signed(const char *ticket)
{
	char		about[MAX_ABOUT];
	char		expected[SIGNATURE_LENGTH + 1];
	const char *dot = strrchr(ticket, '.');

	if (dot == NULL || dot - ticket >= sizeof(about) || strlen(dot + 1) != SIGNATURE_LENGTH)
		return false;
	strlcpy(about, ticket, dot - ticket + 1);
	return sign(about, expected) && timingsafe_bcmp(dot + 1, expected, SIGNATURE_LENGTH) == 0;
}

/* Takes it out of what the client has set: it is no setting. */
const char *
session_take_option(Port *port, const char *name)
{
	List	   *options = port->guc_options;

	for (int i = 0; i + 1 < list_length(options); i += 2)
	{
		const char *value = list_nth(options, i + 1);

		if (strcmp(list_nth(options, i), name) != 0)
			continue;
		port->guc_options = list_delete_nth_cell(list_delete_nth_cell(options, i), i);
		return value;
	}
	return NULL;
}

/*
 * Before authentication.  Whoever has a ticket passes it as the supervisor's
 * own sessions do, by the line for local connections, and is asked for the
 * rest behind it: no line of pg_hba.conf could tell such sessions from others.
 */
static void
process_started(void)
{
	const char *ticket;

	if (next_init_hook)
		next_init_hook();
	if (MyProcPort == NULL)
		return;
	ticket = session_take_option(MyProcPort, TICKET);
	if (ticket == NULL || ticket_secret() == NULL || (strcmp(ticket, DIAGNOSIS) != 0 && !is_signed(ticket)))
		return;
	shown = ticket;
	own_family = MyProcPort->raddr.addr.ss_family;
	MyProcPort->raddr.addr.ss_family = AF_UNIX;
}

/* In the words of PostgreSQL, which clients know. */
static void
refuse(const Port *port, const char *why)
{
	ereport(FATAL,
			(errcode(ERRCODE_INVALID_PASSWORD),
			 errmsg("password authentication failed for user \"%s\"", port->user_name),
			 errdetail_log("%s", why)));
}

/* The password of a ticket is the platform's secret with the ticket behind it. */
void
session_ask_for_secret(Port *port, const char *ticket)
{
	const char *problem = NULL;
	char	   *password = psprintf("%s%s", ticket_secret(), ticket);
	char	   *stored = scram_build_secret(PG_SHA256, SCRAM_SHA_256_KEY_LEN, (const void *) TICKET, strlen(TICKET), 1, password, &problem);
	int			status = CheckSASLAuth(&pg_be_scram_mech, port, stored, &problem);

	if (status == STATUS_EOF)
		proc_exit(0);
	if (status != STATUS_OK)
		refuse(port, "A session ticket was presented without the proxy's secret.");
}

/* Changes with the role's verifier, and reveals nothing about it. */
static char *
password_tag(Oid role)
{
	char		signature[SIGNATURE_LENGTH + 1];

	if (!sign(psprintf("password %s", session_login_verifier(role)), signature))
		elog(FATAL, "could not sign a session ticket");
	return pnstrdup(signature, TAG_LENGTH);
}

/*
 * The session becomes that of the ticket's role, whatever that is called by
 * now.  Nobody becomes superuser by a ticket that was given to less.
 */
static void
admit(Port *port)
{
	Oid			role;
	int			was_superuser;
	char		tag[TAG_LENGTH + 1];

	if (sscanf(shown, "%u.%d.%" CppAsString2(TAG_LENGTH) "s", &role, &was_superuser, tag) != 3)
		refuse(port, "The session ticket does not identify a role.");
	if (superuser_arg(role) && !was_superuser)
		refuse(port, "The role was not a superuser when the session ticket was issued.");
	session_login_require(role, InvalidOid);
	if (strcmp(tag, password_tag(role)) != 0)
		refuse(port, "The password has changed since the session ticket was issued.");
	admitted_role = role;
	/* What SYSTEM_USER says, as after the login before */
	MyClientConnectionInfo.authn_id = MemoryContextStrdup(TopMemoryContext, port->user_name);
	MyClientConnectionInfo.auth_method = uaSCRAM;
}

/*
 * The session belongs to pg_monitor, and may use the reserved connections,
 * except for one that remains for the supervisor and superusers.  Only this
 * process sees the lower reserve, which InitPostgres() checks next.
 */
static void
admit_for_diagnosis(void)
{
	admitted_role = ROLE_PG_MONITOR;
	SuperuserReservedConnections = Min(SuperuserReservedConnections, 1);
	ReservedConnections = 0;
}

static void
authenticated(Port *port, int status)
{
	if (shown != NULL)
	{
		port->raddr.addr.ss_family = own_family;
		client_address_changed();
		if (status == STATUS_OK)
		{
			session_ask_for_secret(port, shown);
			if (strcmp(shown, DIAGNOSIS) == 0)
				admit_for_diagnosis();
			else
				admit(port);
		}
		shown = NULL;
	}
	if (next_hook)
		next_hook(port, status);
}

/* To a session of the proxy that has just begun; not by a server that would take no ticket either. */
void
session_ticket_tell(void)
{
	char		about[MAX_ABOUT];
	char		signature[SIGNATURE_LENGTH + 1];
	Oid			role;
	StringInfoData message;

	if (MyProcPort == NULL || ticket_secret() == NULL)
		return;
	role = GetAuthenticatedUserId();
	/* The database is not yet known when a ticket is admitted. */
	if (OidIsValid(admitted_role) && admitted_role != ROLE_PG_MONITOR)
		session_login_require(role, MyDatabaseId);
	snprintf(about, sizeof(about), "%u.%d.%s", role, superuser_arg(role), password_tag(role));
	if (!sign(about, signature))
		return;
	pq_beginmessage(&message, PqMsg_ParameterStatus);
	pq_sendstring(&message, TICKET);
	pq_sendstring(&message, psprintf("%s.%s", about, signature));
	pq_endmessage(&message);
}

void
session_ticket_install(void)
{
	next_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
	next_init_hook = smgr_init_hook;
	smgr_init_hook = process_started;
}
