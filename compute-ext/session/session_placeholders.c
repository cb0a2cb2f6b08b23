/*-------------------------------------------------------------------------
 *
 * session_placeholders.c
 *	  Moves the placeholders of custom parameters with their session.
 *
 * Reading a custom parameter such as app.tenant raises an error until the
 * session first sets it.  That creates a placeholder, which survives RESET and
 * rollbacks, and then reads as an empty string.  A backend that changes clients
 * must therefore lose the placeholders of one, and gain those of the other.
 * The proxy requests both by setting ogel_proxy.placeholders:
 *
 *	  NAME NAME ...		creates these placeholders
 *	  -					removes all that the session has created
 *
 * Neither is transactional.  The proxy closes a backend on which one fails.
 *
 * The name is outside the reserved prefix "ogel", because a session can move to
 * a compute of an earlier release during a rolling upgrade.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xact.h"
#include "lib/stringinfo.h"
#include "miscadmin.h"
#include "nodes/memnodes.h"
#include "session_placeholders.h"
#include "utils/hsearch.h"
#include "utils/memutils.h"

/* As in PostgreSQL's guc.c */
static const char TABLE_NAME[] = "GUC hash table";
typedef struct ParameterEntry
{
	const char *name;
	struct config_generic *parameter;
}			ParameterEntry;

/* NULL except in sessions of the proxy */
static HTAB *parameters = NULL;
static long known_count;

/* Excludes those from the configuration file, the role, the database or the startup packet. */
static bool
belongs_to_session(const struct config_generic *setting)
{
	return (setting->flags & GUC_CUSTOM_PLACEHOLDER) != 0 && setting->reset_source == PGC_S_DEFAULT;
}

char *
session_placeholders(struct config_generic **settings, int count)
{
	StringInfoData names;

	initStringInfo(&names);
	for (int i = 0; i < count; i++)
	{
		if (belongs_to_session(settings[i]))
			appendStringInfo(&names, "%s%s", names.len > 0 ? " " : "", settings[i]->name);
	}
	return names.data;
}

/* No hook sees all placeholders: a function's SET clause creates one too. */
bool
session_placeholders_changed(void)
{
	long		before = known_count;

	if (parameters != NULL)
		known_count = hash_get_num_entries(parameters);
	return known_count != before;
}

static void
free_placeholder(void *argument)
{
	struct config_string *placeholder = argument;

	guc_free(*placeholder->variable);
	guc_free(placeholder->gen.sourcefile);
	guc_free(unconstify(char *, placeholder->gen.name));
	guc_free(placeholder);
}

static void
remove_placeholders(void)
{
	HASH_SEQ_STATUS scan;
	ParameterEntry *entry;

	hash_seq_init(&scan, parameters);
	while ((entry = hash_seq_search(&scan)) != NULL)
	{
		struct config_generic *setting = entry->parameter;
		MemoryContextCallback *callback;

		/* PostgreSQL still needs one that this transaction has changed. */
		if (!belongs_to_session(setting) || setting->stack != NULL)
			continue;
		/* A running scan of pg_settings may still point to it. */
		callback = MemoryContextAlloc(TopTransactionContext, sizeof(*callback));
		callback->func = free_placeholder;
		callback->arg = setting;
		MemoryContextRegisterResetCallback(TopTransactionContext, callback);
		hash_search(parameters, &setting->name, HASH_REMOVE, NULL);
		if (setting->source != PGC_S_DEFAULT)
			dlist_delete(&setting->nondef_link);
	}
}

/* A name whose prefix a loaded library has reserved is skipped. */
static void
create_placeholders(const char *names)
{
	char	   *all = pstrdup(names);
	char	   *rest = all;
	char	   *name;

	while ((name = strsep(&rest, " ")) != NULL)
		(void) find_option(name, true, true, ERROR);
	pfree(all);
}

/* An assign hook would also run when the transaction restores the value. */
static bool
apply_request(char **value, void **extra, GucSource source)
{
	if (parameters == NULL || source != PGC_S_SESSION || !IsTransactionState())
		return true;
	if (strcmp(*value, "-") == 0)
		remove_placeholders();
	else
		create_placeholders(*value);
	return true;
}

/*
 * PostgreSQL has no function that removes a placeholder without reserving its
 * prefix, and does not export its table of parameters.  But the memory context
 * of a hash table is identified by the table's name, which is stored directly
 * after the table's header.  A table of our own gives the size of that header.
 */
static HTAB *
find_parameter_table(void)
{
	HASHCTL		control = {.keysize = sizeof(Oid),.entrysize = sizeof(Oid)};
	HTAB	   *sample = hash_create("sample", 1, &control, HASH_ELEM | HASH_BLOBS);
	ptrdiff_t	header_size = GetMemoryChunkContext(sample)->ident - (const char *) sample;
	struct config_generic *own = find_option(SESSION_PLACEHOLDERS, false, false, ERROR);

	hash_destroy(sample);
	for (MemoryContext child = GetMemoryChunkContext(own)->firstchild; child != NULL; child = child->nextchild)
	{
		HTAB	   *table;
		ParameterEntry *entry;

		if (child->ident == NULL || strcmp(child->ident, TABLE_NAME) != 0)
			continue;
		table = (HTAB *) (child->ident - header_size);
		entry = hash_search(table, &own->name, HASH_FIND, NULL);
		if (entry != NULL && entry->parameter == own)
			return table;
	}
	elog(FATAL, "could not find the table of configuration parameters");
}

void
session_placeholders_follow(void)
{
	if (MyProcPort == NULL)
		return;
	parameters = find_parameter_table();
	known_count = hash_get_num_entries(parameters);
}

void
session_placeholders_define(void)
{
	static char *unused_value = NULL;

	DefineCustomStringVariable(SESSION_PLACEHOLDERS,
							   "Creates or removes the placeholders of the proxy's client.",
							   NULL,
							   &unused_value, "", PGC_USERSET,
							   GUC_NO_SHOW_ALL | GUC_NO_RESET | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   apply_request, NULL, NULL);
}
