/*-------------------------------------------------------------------------
 *
 * session_report.c
 *	  What a session has, told to the proxy.
 *
 * The proxy shares servers between clients, and lets databases sleep under
 * them.  For that it must know, whenever a transaction is over, what a
 * client has set and whether it has anything that only this server has.  It
 * asks for ogel.session to be reported, by ogel.reports_session in its
 * start-up packet.  The value has parts, each but the first behind a byte 1:
 * a tie, which is empty when there is none, and statements that give another
 * server what this session has.  Parts that begin with one of these bytes are
 * news; where a number follows, it only makes them differ:
 *	  2, a number, a blank and the name of a prepared statement that SQL has
 *	  ended; without a name, all of them
 *	  3 and a number: it has changed who may log in, or with which settings
 *	  4: the session may know the last number of a sequence
 *
 * Nothing is computed for statements that change none of it: hooks see those
 * that do (session_report_watch.c).  The value itself is made by the function
 * that shows it, which PostgreSQL calls before it says that it is ready, when
 * the transaction has ended and what it had set for itself is gone.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "lib/stringinfo.h"
#include "listen_session.h"
#include "literals.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "read_after_proxy.h"
#include "seed.h"
#include "sender_timeout.h"
#include "session_login.h"
#include "session_placeholders.h"
#include "session_report.h"
#include "session_report_defaults.h"
#include "session_report_numbers.h"
#include "session_report_prepared.h"
#include "session_report_ties.h"
#include "session_report_watch.h"
#include "session_termination.h"
#include "session_ticket.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/memutils.h"

/*
 * Who somebody is must be set last: it may end the right to set the rest.  Of
 * these two, the first one resets the other.
 */
static const char *const IDENTITY[] = {"session_authorization", "role"};

static const char NAME[] = "ogel.session";
static char *unused_value = NULL;
static char *client_name = NULL;
static bool reports = false;

static bool has_changed = false;	/* it may have, in this transaction */
static bool has_tie = false;	/* when it was told last: ties end in many
								 * ways */
static StringInfoData news;		/* not told yet */

/*
 * In ASCII, whatever the client's encoding: another server may read it in
 * another one.
 */
static void
append_literal(StringInfo out, const char *text)
{
	bool		is_unicode = GetDatabaseEncoding() == PG_UTF8;

	appendStringInfoString(out, "E'");
	while (*text != '\0')
	{
		int			length = pg_mblen(text);

		/* backslash_quote, or the client's encoding, may forbid \' */
		if (*text == '\'' || *text == '\\')
			appendStringInfo(out, "%c%c", *text, *text);
		else if ((unsigned char) *text < ' ')
			appendStringInfo(out, "\\x%02x", *text);
		else if (!IS_HIGHBIT_SET(*text))
			appendStringInfoChar(out, *text);
		else if (is_unicode)
			appendStringInfo(out, "\\U%08x", utf8_to_unicode((const unsigned char *) text));
		else
		{
			/* bytes of the database's encoding, which all its servers have */
			for (int i = 0; i < length; i++)
				appendStringInfo(out, "\\x%02x", (unsigned char) text[i]);
		}
		text += length;
	}
	appendStringInfoChar(out, '\'');
}

static bool
is_identity(const struct config_generic *setting)
{
	for (int i = 0; i < lengthof(IDENTITY); i++)
	{
		if (strcmp(setting->name, IDENTITY[i]) == 0)
			return true;
	}
	return false;
}

/* A role goes by its OID: it may have another name when this is carried out. */
static void
append_setting(StringInfo out, struct config_generic *setting, Oid role, bool *first)
{
	if (setting->source != PGC_S_SESSION ||
		(setting->flags & GUC_NO_RESET) != 0 || /* those of a transaction */
		!ConfigOptionIsVisible(setting))
		return;
	if (*first)
		appendStringInfoChar(out, SESSION_SEPARATOR);
	appendStringInfoString(out, *first ? "SELECT pg_catalog.set_config(" : ", pg_catalog.set_config(");
	append_literal(out, setting->name);
	appendStringInfoString(out, ", ");
	if (OidIsValid(role))
		appendStringInfo(out, "pg_catalog.pg_get_userbyid(%u)", role);
	else
		append_literal(out, ShowGUCOption(setting, false));
	appendStringInfoString(out, ", false)");
	*first = false;
}

static void
append_settings(StringInfo out)
{
	int			count;
	struct config_generic **settings = get_guc_variables(&count);
	Oid			identities[] = {GetSessionUserId(), GetCurrentRoleId()};
	char	   *placeholders = session_placeholders(settings, count);
	bool		first = *placeholders == '\0';
	double		seed;

	if (!first)
	{
		appendStringInfo(out, "%cSELECT pg_catalog.set_config('%s', ", SESSION_SEPARATOR, SESSION_PLACEHOLDERS);
		append_literal(out, placeholders);
		appendStringInfoString(out, ", true)");
	}
	for (int i = 0; i < count; i++)
	{
		if (!is_identity(settings[i]))
			append_setting(out, settings[i], InvalidOid, &first);
	}
	for (int i = 0; i < lengthof(IDENTITY); i++)
		append_setting(out, find_option(IDENTITY[i], false, false, ERROR), identities[i], &first);
	if (seed_is_fresh(&seed))
		appendStringInfo(out, "%cSELECT pg_catalog.set_config(E'seed', E'%.17g', false)", SESSION_SEPARATOR, seed);
}

static const char *
show_session(void)
{
	static char *shown = NULL;
	StringInfoData report;
	const char *tie;
	MemoryContext context;
	MemoryContext before;

	if (!reports)
		return "";
	context = AllocSetContextCreate(CurrentMemoryContext, "ogel.session", ALLOCSET_DEFAULT_SIZES);
	before = MemoryContextSwitchTo(context);
	initStringInfo(&report);
	append_settings(&report);
	tie = session_append_prepared(&report);
	if (tie == NULL)
		tie = session_tie();
	has_tie = tie != NULL;
	if (shown != NULL)
		pfree(shown);
	shown = MemoryContextStrdup(TopMemoryContext, psprintf("%s%s%s%s", tie ? tie : "", report.data, news.data, session_has_numbers() ? "\1\4" : ""));
	resetStringInfo(&news);
	MemoryContextSwitchTo(before);
	MemoryContextDelete(context);
	return shown;
}

static void
at_xact_event(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE)
	{
		if (session_ties_at_commit())
			has_changed = true;
	}
	else if (event != XACT_EVENT_ABORT)
		return;
	/* PostgreSQL reports what was set, and asks for the value then. */
	if (session_placeholders_changed() || has_changed || has_tie)
		SetConfigOption(NAME, "", PGC_INTERNAL, PGC_S_OVERRIDE);
	has_changed = false;
	session_ties_at_end();
}

void
session_report_changes(void)
{
	has_changed = true;
}

/* PostgreSQL leaves out a value that was told last: so no two are equal. */
void
session_report_tell(char kind, const char *name)
{
	static uint64 number = 0;

	appendStringInfo(&news, "%c%c" UINT64_FORMAT "%s%s", SESSION_SEPARATOR, kind, ++number, name ? " " : "", name ? name : "");
}

/*
 * Clients that share a server call themselves differently.  It is as if each
 * had said so when it connected: RESET goes back to it.
 */
static void
assign_client_name(const char *value, void *extra)
{
	if (reports)
		SetConfigOption("application_name", value, PGC_USERSET, PGC_S_CLIENT);
}

/* In the sessions of the proxy only: others pay nothing for it. */
static void
assign_reports(bool value, void *extra)
{
	MemoryContext before;

	if (!value || reports)
		return;
	reports = true;
	before = MemoryContextSwitchTo(TopMemoryContext);
	initStringInfo(&news);
	MemoryContextSwitchTo(before);
	find_option(NAME, false, false, ERROR)->flags |= GUC_REPORT;
	session_report_watch();
	RegisterXactCallback(at_xact_event, NULL);
	literals_follow_settings();
	read_after_proxy_begin();
	seed_follow();
	sender_timeout_report();
	session_login_begin();
	session_placeholders_follow();
	session_termination_follow();
	session_ticket_tell();
	session_defaults_tell();
}

void
session_report_define(void)
{
	static bool wanted = false;

	DefineCustomStringVariable(NAME,
							   "Reports the session state to the proxy.",
							   NULL,
							   &unused_value, "", PGC_INTERNAL,
							   GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, show_session);
	DefineCustomStringVariable("ogel.client_name",
							   "Application name of the proxy's client.",
							   NULL,
							   &client_name, "", PGC_USERSET,
							   GUC_NO_SHOW_ALL | GUC_NO_RESET | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, assign_client_name, NULL);
	DefineCustomBoolVariable("ogel.reports_session",
							 "Reports \"ogel.session\" whenever it changes.",
							 NULL,
							 &wanted, false, PGC_BACKEND,
							 GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 NULL, assign_reports, NULL);
	session_defaults_define();
	session_login_define();
	session_placeholders_define();
	listen_session_define();
}
