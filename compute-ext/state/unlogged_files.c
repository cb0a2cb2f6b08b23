/*-------------------------------------------------------------------------
 *
 * unlogged_files.c
 *	  Finds the local files of unlogged relations.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <sys/stat.h>

#include "catalog/pg_tablespace_d.h"
#include "storage/fd.h"
#include "storage/reinit.h"
#include "unlogged_files.h"

static List *
add_database(List *relations, Oid database)
{
	char	   *path = GetDatabasePath(database, DEFAULTTABLESPACE_OID);
	DIR		   *directory = AllocateDir(path);
	struct dirent *entry;

	if (directory == NULL && errno == ENOENT)
		return relations;
	while ((entry = ReadDir(directory, path)) != NULL)
	{
		RelFileLocator relation = {DEFAULTTABLESPACE_OID, database, InvalidRelFileNumber};
		ForkNumber	fork;
		unsigned	segment;

		if (parse_filename_for_nontemp_relation(entry->d_name, &relation.relNumber, &fork, &segment) &&
			fork == INIT_FORKNUM && segment == 0)
			relations = lappend(relations, memcpy(palloc(sizeof(relation)), &relation, sizeof(relation)));
	}
	FreeDir(directory);
	return relations;
}

List *
unlogged_relations(void)
{
	DIR		   *directory = AllocateDir("base");
	struct dirent *entry;
	List	   *relations = NIL;

	while ((entry = ReadDir(directory, "base")) != NULL)
	{
		if (OidIsValid(atooid(entry->d_name)))
			relations = add_database(relations, atooid(entry->d_name));
	}
	FreeDir(directory);
	return relations;
}

static char *
unlogged_path(RelFileLocator relation, ForkNumber fork)
{
	if (fork == MAIN_FORKNUM)
		return psprintf("base/%u/%u", relation.dbOid, relation.relNumber);
	return psprintf("base/%u/%u_%s", relation.dbOid, relation.relNumber, forkNames[fork]);
}

char *
unlogged_segment_path(RelFileLocator relation, ForkNumber fork, BlockNumber block)
{
	char	   *first = unlogged_path(relation, fork);

	return block < RELSEG_SIZE ? first : psprintf("%s.%u", first, block / RELSEG_SIZE);
}

uint64
unlogged_blocks(RelFileLocator relation, ForkNumber fork)
{
	char	   *first = unlogged_path(relation, fork);
	char	   *path = first;
	uint64		blocks = 0;
	struct stat status;

	for (int segment = 1; stat(path, &status) == 0; segment++)
	{
		blocks += status.st_size / BLCKSZ;
		path = psprintf("%s.%d", first, segment);
	}
	if (errno != ENOENT)
		ereport(ERROR, (errcode_for_file_access(), errmsg("could not stat file \"%s\": %m", path)));
	return blocks;
}
