/*-------------------------------------------------------------------------
 *
 * session_report_defaults.c
 *	  With which settings a session has begun.
 *
 * ALTER ROLE ... SET and ALTER DATABASE ... SET count for sessions that begin
 * later.  A client of the proxy that gets another server process would have
 * them at once: its times would be stored with another meaning.  So each
 * process tells the proxy after the login, as the setting ogel.defaults, which
 * values it has of the settings that decide what statements mean:
 *	  NAME=VALUE NAME=VALUE ...
 * with %xx for each byte that could mean something else on the way.  Another
 * process that is set to the same text has the same values, as if its client
 * had asked for them when it connected: RESET goes back to them.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <ctype.h>

#include "lib/stringinfo.h"
#include "session_report_defaults.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/memutils.h"

static const char NAME[] = "ogel.defaults";

static const char *const SETTINGS[] = {
	"DateStyle", "IntervalStyle", "TimeZone", "array_nulls", "backslash_quote", "bytea_output", "client_encoding",
	"default_text_search_config", "default_transaction_isolation", "default_transaction_read_only",
	"extra_float_digits", "lc_monetary", "lc_numeric", "lc_time", "row_security", "search_path",
	"standard_conforming_strings", "timezone_abbreviations", "transform_null_equals", "xmlbinary", "xmloption"
};

static char *unused_value = NULL;
static bool is_told = false;

static void
append_value(StringInfo out, const char *value)
{
	for (; *value != '\0'; value++)
	{
		unsigned char byte = *value;

		if (byte < 0x80 && (isalnum(byte) || strchr("_-+./,$", byte) != NULL))
			appendStringInfoChar(out, byte);
		else
			appendStringInfo(out, "%%%02x", byte);
	}
}

/* In its own place. */
static char *
read_value(char *text)
{
	char	   *end = text;

	for (const char *next = text; *next != '\0'; next++)
	{
		unsigned int byte;

		if (next[0] == '%' && isxdigit((unsigned char) next[1]) && isxdigit((unsigned char) next[2]) &&
			sscanf(next + 1, "%2x", &byte) == 1)
		{
			*end++ = byte;
			next += 2;
		}
		else
			*end++ = *next;
	}
	*end = '\0';
	return text;
}

static const char *
show_defaults(void)
{
	static char *shown = NULL;
	StringInfoData out;

	if (!is_told)
		return "";
	initStringInfo(&out);
	for (int i = 0; i < lengthof(SETTINGS); i++)
	{
		char	   *value = ShowGUCOption(find_option(SETTINGS[i], false, false, ERROR), false);

		appendStringInfo(&out, "%s%s=", i > 0 ? " " : "", SETTINGS[i]);
		append_value(&out, value);
		pfree(value);
	}
	if (shown != NULL)
		pfree(shown);
	shown = MemoryContextStrdup(TopMemoryContext, out.data);
	pfree(out.data);
	return shown;
}

/*
 * What cannot be set any more is left as it is: a text search configuration that
 * was dropped meanwhile, say.
 */
static void
assign_defaults(const char *value, void *extra)
{
	char	   *all;
	char	   *rest;
	char	   *setting;

	if (!is_told)
		return;
	rest = all = pstrdup(value);
	while ((setting = strsep(&rest, " ")) != NULL)
	{
		char	   *separator = strchr(setting, '=');

		if (separator == NULL)
			continue;
		*separator = '\0';
		(void) set_config_option(setting, read_value(separator + 1), PGC_USERSET, PGC_S_CLIENT, GUC_ACTION_SET,
								 true, WARNING, false);
	}
	pfree(all);
}

void
session_defaults_tell(void)
{
	is_told = true;
	find_option(NAME, false, false, ERROR)->flags |= GUC_REPORT;

	/* The proxy derives the default size of its pool from this. */
	find_option("max_connections", false, false, ERROR)->flags |= GUC_REPORT;
}

void
session_defaults_define(void)
{
	DefineCustomStringVariable(NAME,
							   "Reports the session's initial settings to the proxy.",
							   NULL,
							   &unused_value, "", PGC_USERSET,
							   GUC_NO_SHOW_ALL | GUC_NO_RESET | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, assign_defaults, show_defaults);
}
