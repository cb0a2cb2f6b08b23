/*-------------------------------------------------------------------------
 *
 * locales.c
 *	  Locale statements that a project could not use otherwise.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid_d.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_database.h"
#include "commands/collationcmds.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "locales.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "utility.h"
#include "utils/acl.h"
#include "utils/syscache.h"

static const char *
option_value(List *options, const char *name)
{
	DefElem    *option = statement_option(options, name);

	return option != NULL && option->arg != NULL ? defGetString(option) : NULL;
}

static bool
is_default_locale(const char *locale)
{
	return locale == NULL || strcmp(locale, "C.UTF-8") == 0 || strcmp(locale, "C.UTF8") == 0;
}

static bool
has_builtin_provider(const char *database)
{
	HeapTuple	tuple = SearchSysCacheCopy1(DATABASEOID, ObjectIdGetDatum(get_database_oid(database, true)));

	return tuple != NULL && ((Form_pg_database) GETSTRUCT(tuple))->datlocprovider == COLLPROVIDER_BUILTIN;
}

/*
 * Our template0 uses the provider "builtin", which a new database inherits.  It
 * ignores LC_COLLATE and LC_CTYPE, and refuses most values of LOCALE.  Statements
 * that set them are written for initdb's default, "libc".
 */
PlannedStmt *
with_locale_provider(PlannedStmt *pstmt)
{
	List	   *options = castNode(CreatedbStmt, pstmt->utilityStmt)->options;
	const char *template = option_value(options, "template");
	const char *locale = option_value(options, "locale");
	const char *collate = option_value(options, "lc_collate");
	const char *ctype = option_value(options, "lc_ctype");
	CreatedbStmt *stmt;

	/* Other templates allow no change of the locale. */
	if (template == NULL || strcmp(template, "template0") != 0 || !has_builtin_provider(template) ||
		statement_option(options, "locale_provider") || statement_option(options, "builtin_locale"))
		return pstmt;
	if (locale != NULL && strcmp(locale, "PG_UNICODE_FAST") == 0)
		return pstmt;
	if (locale != NULL && strcmp(locale, "C") == 0 && collate == NULL && ctype == NULL)
		return pstmt;
	if (is_default_locale(locale) && is_default_locale(collate) && is_default_locale(ctype))
		return pstmt;
	pstmt = copyObject(pstmt);
	stmt = castNode(CreatedbStmt, pstmt->utilityStmt);
	stmt->options = lappend(stmt->options, makeDefElem("locale_provider", (Node *) makeString("libc"), -1));
	return pstmt;
}

/*
 * The collations that initdb creates belong to the superuser, but a database's
 * owner must refresh them after an update of ICU or the C library.  Only
 * PostgreSQL's catalog update runs as the superuser, so no event trigger fires.
 */
bool
refresh_predefined_collation(AlterCollationStmt *stmt)
{
	AlterCollationStmt *qualified = makeNode(AlterCollationStmt);
	Oid			collation = get_collation_oid(stmt->collname, true);
	Oid			user;
	int			context;

	if (!OidIsValid(collation) || collation >= FirstNormalObjectId || XactReadOnly || IsInParallelMode() ||
		superuser() || !object_ownercheck(DatabaseRelationId, MyDatabaseId, GetUserId()))
		return false;
	qualified->collname = list_make2(makeString("pg_catalog"), llast(stmt->collname));
	if (get_collation_oid(qualified->collname, true) != collation)
		return false;

	/* After an error, the abort restores the user. */
	GetUserIdAndSecContext(&user, &context);
	SetUserIdAndSecContext(BOOTSTRAP_SUPERUSERID, context | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	(void) AlterCollation(qualified);
	SetUserIdAndSecContext(user, context);
	CommandCounterIncrement();
	return true;
}
