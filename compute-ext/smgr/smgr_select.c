/*-------------------------------------------------------------------------
 *
 * smgr_select.c
 *	  Selects the storage manager of a relation.
 *
 * Temporary and unlogged relations stay in local files (md.c), init forks
 * included (init_fork.c): ResetUnloggedRelations() works on files.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <unistd.h>

#include "catalog/pg_class.h"
#include "catalog/pg_tablespace_d.h"
#include "init_fork.h"
#include "miscadmin.h"
#include "smgr_select.h"

static const f_smgr *remote_smgr = NULL;

/*
 * Has the relation a main fork in a local file?  Main forks are created with
 * their persistence known, before any other access, so that this tells local
 * relations from remote ones.  No allocation: must not throw.
 */
static bool
is_local(RelFileLocator rlocator)
{
	char		path[MAXPGPATH];

	if (rlocator.spcOid == GLOBALTABLESPACE_OID)
		snprintf(path, sizeof(path), "global/%u", rlocator.relNumber);
	else if (rlocator.spcOid == DEFAULTTABLESPACE_OID)
		snprintf(path, sizeof(path), "base/%u/%u", rlocator.dbOid, rlocator.relNumber);
	else
		snprintf(path, sizeof(path), "pg_tblspc/%u/%s/%u/%u", rlocator.spcOid,
				 TABLESPACE_VERSION_DIRECTORY, rlocator.dbOid, rlocator.relNumber);
	return access(path, F_OK) == 0;
}

static const f_smgr *
select_smgr(RelFileLocatorBackend rlocator, char relpersistence)
{
	if (!IsUnderPostmaster)
		return NULL;
	if (RelFileLocatorBackendIsTemp(rlocator))
		return init_fork_smgr();
	switch (relpersistence)
	{
		case RELPERSISTENCE_PERMANENT:
			return remote_smgr;
		case RELPERSISTENCE_TEMP:
		case RELPERSISTENCE_UNLOGGED:
			return init_fork_smgr();
		default:
			return is_local(rlocator.locator) ? init_fork_smgr() : remote_smgr;
	}
}

void
smgr_select_install(const f_smgr *remote)
{
	remote_smgr = remote;
	smgr_select_hook = select_smgr;
}
