/*-------------------------------------------------------------------------
 *
 * session_login.c
 *	  Whether a role could still log in.
 *
 * A client of the proxy can be served without a login at PostgreSQL: by a
 * backend that another client has left, by a ticket (session_ticket.c), or by
 * the feed of notifications (listen_feed.c).  Each of these repeats the checks
 * of a login here.
 *
 * Before the proxy gives a backend to a new client, it reads the parameter
 * ogel.login_is_current.  That is "on" only if a new login would succeed and
 * produce the same session.  Otherwise the proxy opens a new backend, so that
 * PostgreSQL itself admits or refuses the client.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_db_role_setting.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "session_login.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"

/* The xmin of each catalog row that a login reads; zero for a missing row */
typedef struct RowVersions
{
	TransactionId role;
	TransactionId database;
	TransactionId settings[4];
}			RowVersions;

static bool has_begun = false;
static RowVersions at_login;
static uint32 own_id;

static bool
role_may_log_in(Oid role, int elevel)
{
	HeapTuple	tuple = SearchSysCache1(AUTHOID, ObjectIdGetDatum(role));
	Form_pg_authid form;
	Datum		until;
	bool		never_expires;
	bool		is_permitted = false;

	if (!HeapTupleIsValid(tuple))
	{
		ereport(elevel,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("role with OID %u does not exist", role)));
		return false;
	}
	form = (Form_pg_authid) GETSTRUCT(tuple);
	until = SysCacheGetAttr(AUTHOID, tuple, Anum_pg_authid_rolvaliduntil, &never_expires);
	if (!form->rolcanlogin)
		ereport(elevel,
				(errcode(ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION),
				 errmsg("role \"%s\" is not permitted to log in", NameStr(form->rolname))));
	else if (!never_expires && DatumGetTimestampTz(until) < GetCurrentTimestamp())
		ereport(elevel,
				(errcode(ERRCODE_INVALID_PASSWORD),
				 errmsg("password authentication failed for user \"%s\"", NameStr(form->rolname)),
				 errdetail_log("The password has expired.")));
	else
		is_permitted = true;
	ReleaseSysCache(tuple);
	return is_permitted;
}

static bool
role_may_connect(Oid role, Oid database, int elevel)
{
	HeapTuple	tuple = SearchSysCache1(DATABASEOID, ObjectIdGetDatum(database));
	Form_pg_database form;
	bool		is_missing = false;
	bool		is_permitted = false;

	if (!HeapTupleIsValid(tuple))
	{
		ereport(elevel,
				(errcode(ERRCODE_UNDEFINED_DATABASE),
				 errmsg("database with OID %u does not exist", database)));
		return false;
	}
	form = (Form_pg_database) GETSTRUCT(tuple);
	if (!form->datallowconn)
		ereport(elevel,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("database \"%s\" is not currently accepting connections", NameStr(form->datname))));
	else if (object_aclcheck_ext(DatabaseRelationId, database, role, ACL_CONNECT, &is_missing) != ACLCHECK_OK)
		ereport(elevel,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied for database \"%s\"", NameStr(form->datname)),
				 errdetail("User does not have CONNECT privilege.")));
	else
		is_permitted = true;
	ReleaseSysCache(tuple);
	return is_permitted;
}

static bool
check_login(Oid role, Oid database, int elevel)
{
	return role_may_log_in(role, elevel) && (!OidIsValid(database) || role_may_connect(role, database, elevel));
}

bool
session_login_is_permitted(Oid role, Oid database)
{
	return check_login(role, database, DEBUG5);
}

void
session_login_require(Oid role, Oid database)
{
	(void) check_login(role, database, FATAL);
}

TimestampTz
session_login_expiry(Oid role)
{
	HeapTuple	tuple = SearchSysCache1(AUTHOID, ObjectIdGetDatum(role));
	Datum		until;
	bool		never_expires;
	TimestampTz expiry;

	if (!HeapTupleIsValid(tuple))
		return DT_NOEND;
	until = SysCacheGetAttr(AUTHOID, tuple, Anum_pg_authid_rolvaliduntil, &never_expires);
	expiry = never_expires ? DT_NOEND : DatumGetTimestampTz(until);
	ReleaseSysCache(tuple);
	return expiry;
}

char *
session_login_verifier(Oid role)
{
	HeapTuple	tuple = SearchSysCache1(AUTHOID, ObjectIdGetDatum(role));
	Datum		password;
	bool		is_null;
	char	   *verifier;

	if (!HeapTupleIsValid(tuple))
		return pstrdup("");
	password = SysCacheGetAttr(AUTHOID, tuple, Anum_pg_authid_rolpassword, &is_null);
	verifier = is_null ? pstrdup("") : TextDatumGetCString(password);
	ReleaseSysCache(tuple);
	return verifier;
}

/*
 * SQL can read the ID, so it covers only the public part of the verifier,
 * which ends with the salt.  A hash of the keys would allow offline guessing.
 */
uint32
session_login_id(Oid role)
{
	char	   *verifier = session_login_verifier(role);
	char	   *keys = strrchr(verifier, '$');
	uint32		id = role ^ hash_bytes((unsigned char *) verifier, keys != NULL ? keys - verifier : 0);

	pfree(verifier);
	return id;
}

uint32
session_login_own_id(void)
{
	return own_id;
}

static TransactionId
cached_row_version(int cache, Oid oid)
{
	HeapTuple	tuple = SearchSysCache1(cache, ObjectIdGetDatum(oid));
	TransactionId version;

	if (!HeapTupleIsValid(tuple))
		return InvalidTransactionId;
	version = HeapTupleHeaderGetRawXmin(tuple->t_data);
	ReleaseSysCache(tuple);
	return version;
}

static TransactionId
settings_version(Relation catalog, Oid database, Oid role)
{
	ScanKeyData keys[2];
	SysScanDesc scan;
	HeapTuple	tuple;
	TransactionId version;

	ScanKeyInit(&keys[0], Anum_pg_db_role_setting_setdatabase, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(database));
	ScanKeyInit(&keys[1], Anum_pg_db_role_setting_setrole, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(role));
	scan = systable_beginscan(catalog, DbRoleSettingDatidRolidIndexId, true, NULL, 2, keys);
	tuple = systable_getnext(scan);
	version = HeapTupleIsValid(tuple) ? HeapTupleHeaderGetRawXmin(tuple->t_data) : InvalidTransactionId;
	systable_endscan(scan);
	return version;
}

static RowVersions
row_versions(void)
{
	Oid			role = GetAuthenticatedUserId();
	Relation	catalog = table_open(DbRoleSettingRelationId, AccessShareLock);
	RowVersions versions = {
		.role = cached_row_version(AUTHOID, role),
		.database = cached_row_version(DATABASEOID, MyDatabaseId),
		.settings = {
			settings_version(catalog, MyDatabaseId, role),
			settings_version(catalog, InvalidOid, role),
			settings_version(catalog, MyDatabaseId, InvalidOid),
			settings_version(catalog, InvalidOid, InvalidOid)
		}
	};

	table_close(catalog, AccessShareLock);
	return versions;
}

static const char *
show_is_current(void)
{
	RowVersions now;

	/* A login trigger must see every client, and may refuse it. */
	if (!has_begun || !IsTransactionState() || MyDatabaseHasLoginEventTriggers)
		return "off";
	now = row_versions();
	if (memcmp(&now, &at_login, sizeof(now)) != 0)
		return "off";
	return session_login_is_permitted(GetAuthenticatedUserId(), MyDatabaseId) ? "on" : "off";
}

/*
 * Runs before PostgreSQL applies the settings of the role and the database, so
 * a concurrent change of them is never missed.
 */
void
session_login_begin(void)
{
	if (MyProcPort == NULL || !OidIsValid(MyDatabaseId))
		return;
	at_login = row_versions();
	own_id = session_login_id(GetAuthenticatedUserId());
	has_begun = true;
}

void
session_login_define(void)
{
	static bool unused_value = false;

	DefineCustomBoolVariable("ogel.login_is_current",
							 "Shows whether the proxy may give this backend to a new client.",
							 NULL,
							 &unused_value, false, PGC_INTERNAL,
							 GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 NULL, NULL, show_is_current);
}
