/*-------------------------------------------------------------------------
 *
 * replay_refusals.c
 *	  What a replica or a read-only copy does not do.
 *
 * A promoted replica would take writes that no quorum acknowledges.  Slots
 * would go with its data folder, which serves one life.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "catalog/objectaccess.h"
#include "guc.h"
#include "libpq/auth.h"
#include "miscadmin.h"
#include "replay_refusals.h"
#include "replication/walsender.h"
#include "utils/fmgroids.h"

static object_access_hook_type next_access_hook = NULL;
static ClientAuthentication_hook_type next_login_hook = NULL;

/* The supervisor of a read-only copy streams its WAL to the safekeepers. */
static bool
is_exempt(void)
{
	return supervisor_session && !ogel_follows;
}

static void
refuse_replication(int level)
{
	ereport(level,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("a replica does not support replication slots or logical decoding"),
			 errdetail("Their state would be lost when the replica is suspended."),
			 errhint("Connect to the branch's primary.")));
}

static void
object_access(ObjectAccessType access, Oid classId, Oid objectId, int subId, void *arg)
{
	if (next_access_hook)
		next_access_hook(access, classId, objectId, subId, arg);
	if (access != OAT_FUNCTION_EXECUTE || is_exempt())
		return;
	if (objectId == F_PG_PROMOTE)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a replica cannot be promoted"),
				 errdetail("The safekeepers do not accept WAL from a replica."),
				 errhint("Connect to the branch's primary, which starts on demand.")));
	if (objectId == F_PG_CREATE_LOGICAL_REPLICATION_SLOT || objectId == F_PG_CREATE_PHYSICAL_REPLICATION_SLOT ||
		objectId == F_PG_COPY_PHYSICAL_REPLICATION_SLOT_NAME_NAME ||
		objectId == F_PG_COPY_PHYSICAL_REPLICATION_SLOT_NAME_NAME_BOOL)
		refuse_replication(ERROR);
}

static void
authenticated(Port *port, int status)
{
	if (next_login_hook)
		next_login_hook(port, status);
	/* The supervisor queries as a WAL sender if all connections are in use. */
	if (status == STATUS_OK && am_walsender && !is_exempt() && !(supervisor_session && am_db_walsender))
		refuse_replication(FATAL);
}

void
replay_refusals_install(void)
{
	next_access_hook = object_access_hook;
	object_access_hook = object_access;
	next_login_hook = ClientAuthentication_hook;
	ClientAuthentication_hook = authenticated;
}
