/*-------------------------------------------------------------------------
 *
 * owner_roles.c
 *	  Which roles are project owners, and which can reach the host.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/htup_details.h"
#include "access/tableam.h"
#include "access/heapam.h"
#include "catalog/pg_authid.h"
#include "miscadmin.h"
#include "owner_roles.h"
#include "utils/acl.h"

/* Does the role have the memberships that compute/http/src/catalog.rs grants, without being a superuser? */
bool
is_project_owner(Oid role)
{
	return OidIsValid(role) && !superuser_arg(role) && has_privs_of_role(role, ROLE_PG_CHECKPOINT) &&
		has_privs_of_role(role, ROLE_PG_READ_ALL_DATA) && has_privs_of_role(role, ROLE_PG_WRITE_ALL_DATA) &&
		has_privs_of_role(role, ROLE_PG_CREATE_SUBSCRIPTION);
}

/* Is the role a superuser, can it become one, or can it access the host's files or programs? */
bool
is_privileged_role(Oid role)
{
	Relation	catalog;
	TableScanDesc scan;
	HeapTuple	tuple;
	bool		found = false;

	if (is_member_of_role(role, ROLE_PG_EXECUTE_SERVER_PROGRAM) || is_member_of_role(role, ROLE_PG_READ_SERVER_FILES) ||
		is_member_of_role(role, ROLE_PG_WRITE_SERVER_FILES))
		return true;
	catalog = table_open(AuthIdRelationId, AccessShareLock);
	scan = table_beginscan_catalog(catalog, 0, NULL);
	while (!found && (tuple = heap_getnext(scan, ForwardScanDirection)) != NULL)
	{
		Form_pg_authid other = (Form_pg_authid) GETSTRUCT(tuple);

		found = other->rolsuper && is_member_of_role(role, other->oid);
	}
	table_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}
