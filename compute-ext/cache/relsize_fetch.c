/*-------------------------------------------------------------------------
 *
 * relsize_fetch.c
 *	  Sizes of relation forks that the cache of sizes lacks.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "lwlsn.h"
#include "page_client.h"
#include "relsize_fetch.h"

RelSize
relsize_fetch(const RelFork *key)
{
	RelSize		size;
	uint64		epoch;
	BlockNumber answer;

	do
	{
		epoch = relsize_epoch(key);
		if (relsize_lookup(key, &size))
			return size;
		if (!page_client_nblocks(key, lwlsn_for_size(key), &answer))
			answer = RELSIZE_ABSENT;
	} while (!relsize_store_answer(key, answer, epoch));

	size.nblocks = answer;
	size.logged = answer == RELSIZE_ABSENT ? 0 : answer;
	return size;
}
