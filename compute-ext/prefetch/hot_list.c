/*-------------------------------------------------------------------------
 *
 * hot_list.c
 *	  The file that lists the pages for the next server to prewarm.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <unistd.h>

#include "aux_file.h"
#include "hot_list.h"
#include "storage/fd.h"

#define HOT_PAGES_FILE	"pg_stat/ogel_hot_pages"
#define HOT_PAGES_VERSION	1

bool
hot_list_exists(void)
{
	return access(HOT_PAGES_FILE, F_OK) == 0;
}

/* The runs of a list; none when it is of another version, or damaged. */
int
hot_list_read(StringInfo content, HotRun **runs)
{
	uint32		version;

	if (!aux_files_read(HOT_PAGES_FILE, content) || content->len < sizeof(version))
		return 0;
	memcpy(&version, content->data, sizeof(version));
	if (version != HOT_PAGES_VERSION)
		return 0;
	*runs = (HotRun *) (content->data + sizeof(version));
	return (content->len - sizeof(version)) / sizeof(HotRun);
}

/* The beginning of the list that the server before has left. */
int
hot_list_read_first(HotRun *runs, int limit)
{
	uint32		version;
	int			nruns = 0;
	FILE	   *file;

	if ((file = AllocateFile(HOT_PAGES_FILE, PG_BINARY_R)) == NULL)
		return 0;
	if (fread(&version, sizeof(version), 1, file) == 1 && version == HOT_PAGES_VERSION)
		nruns = fread(runs, sizeof(HotRun), limit, file);
	FreeFile(file);
	return nruns;
}

void
hot_list_log(const HotRun *runs, int nruns)
{
	StringInfoData record;
	StringInfoData content;
	uint32		version = HOT_PAGES_VERSION;

	initStringInfo(&content);
	appendBinaryStringInfo(&content, &version, sizeof(version));
	appendBinaryStringInfo(&content, runs, nruns * sizeof(HotRun));
	aux_files_begin(&record);
	aux_files_put(&record, HOT_PAGES_FILE, content.data, content.len);
	aux_files_log(&record);
}
