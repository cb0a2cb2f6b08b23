/*-------------------------------------------------------------------------
 *
 * prefix_link.c
 *	  Finds extensions through the link by which the server was started.
 *
 * "ogel extension add" installs into a private copy of PostgreSQL, and points a
 * symbolic link at that copy (libs/extensions/src/server.rs).  PostgreSQL resolves
 * links in its own path once, at startup, so a running server would not notice.
 * This restores the unresolved path, from which the directories of control files
 * and libraries are derived.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <sys/auxv.h>

#include "common/string.h"
#include "miscadmin.h"
#include "prefix_link.h"

/* Also in libs/extensions/src/server.rs */
#define LINKED_PROGRAM	"/extension/postgresql-" PG_MAJORVERSION "/bin/postgres"

void
prefix_link_follow(void)
{
	const char *program = (const char *) getauxval(AT_EXECFN);

	if (program == NULL || !is_absolute_path(program) || !pg_str_endswith(program, LINKED_PROGRAM))
		return;
	strlcpy(my_exec_path, program, MAXPGPATH);
	get_pkglib_path(my_exec_path, pkglib_path);
}
