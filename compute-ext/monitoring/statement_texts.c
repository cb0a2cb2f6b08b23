/*-------------------------------------------------------------------------
 *
 * statement_texts.c
 *	  Keeps pg_stat_statements readable in UTF-8 databases.
 *
 * pg_stat_statements converts the texts of all databases to the encoding of the
 * reader's, and fails entirely if one text cannot be converted.  Such a
 * statement therefore loses its query ID, without which it is not recorded.
 * This library is loaded first, so its hook runs before that of
 * pg_stat_statements stores a text.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "catalog/pg_conversion.h"
#include "catalog/pg_namespace.h"
#include "mb/pg_wchar.h"
#include "parser/analyze.h"
#include "statement_texts.h"

static post_parse_analyze_hook_type next_analyze_hook = NULL;

static bool
is_convertible(const char *text, int length)
{
	int			encoding = GetDatabaseEncoding();
	Oid			conversion;

	/* It has no conversion to UTF-8, not even for ASCII. */
	if (encoding == PG_MULE_INTERNAL)
		return false;
	if (encoding == PG_SQL_ASCII)
		return pg_encoding_verifymbstr(PG_UTF8, text, length) == length;
	while (length > 0 && !IS_HIGHBIT_SET(*text))
		text++, length--;
	if (length == 0)
		return true;
	/* A failed transaction cannot read catalogs. */
	if (!IsTransactionState())
		return false;
	conversion = FindDefaultConversion(PG_CATALOG_NAMESPACE, encoding, PG_UTF8);
	while (length > 0 && OidIsValid(conversion))
	{
		unsigned char discarded[4096];
		int			converted = pg_do_encoding_conversion_buf(conversion, encoding, PG_UTF8, (unsigned char *) text,
															  length, discarded, sizeof(discarded), true);

		if (converted == 0)
			break;
		text += converted;
		length -= converted;
	}
	return length == 0;
}

static void
post_parse_analyze(ParseState *state, Query *query, JumbleState *jumble)
{
	if (next_analyze_hook)
		next_analyze_hook(state, query, jumble);
	if (GetDatabaseEncoding() != PG_UTF8 && query->queryId != 0 && state->p_sourcetext != NULL)
	{
		const char *text = state->p_sourcetext + Max(query->stmt_location, 0);

		if (!is_convertible(text, query->stmt_location >= 0 && query->stmt_len > 0 ? query->stmt_len : strlen(text)))
			query->queryId = 0;
	}
}

void
statement_texts_install(void)
{
	next_analyze_hook = post_parse_analyze_hook;
	post_parse_analyze_hook = post_parse_analyze;
}
