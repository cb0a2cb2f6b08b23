/*-------------------------------------------------------------------------
 *
 * cache_warming.c
 *	  Fills a replica's file cache with the pages that its primary has cached.
 *
 * Before a planned move, the host reads a list from ogel.cached_pages on the
 * primary, and passes it to ogel.load_pages on a replica.  Replay then drops
 * each page that changes (replay.c).  These are settings, because no database
 * needs to have the extension's functions.
 *
 * A list consists of extents, separated by spaces:
 *
 *		TABLESPACE/DATABASE/RELATION/FIRST_BLOCK/BITMAP
 *
 * The bitmap is hexadecimal, and the lowest bit of its first byte is the first
 * block.  Only main forks are listed.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <limits.h>

#include "access/xlog.h"
#include "cache_warming.h"
#include "file_cache.h"
#include "lwlsn.h"
#include "miscadmin.h"
#include "page_client.h"
#include "port/pg_bitutils.h"
#include "relsize_fetch.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/hsearch.h"
#include "utils/memutils.h"

#define EXTENT_BLOCKS	2048
#define BATCH_BLOCKS	32

/* Of one part of a list */
#define PART_BYTES		(1 << 20)

StaticAssertDecl(BATCH_BLOCKS <= FILE_CACHE_MAX_BLOCKS && BATCH_BLOCKS <= MAX_PAGES_PER_REQUEST,
				 "a batch is fetched in one request");

typedef struct ExtentKey
{
	RelFork		fork;
	BlockNumber first;
}			ExtentKey;

typedef struct Extent
{
	ExtentKey	key;
	uint8		bitmap[EXTENT_BLOCKS / 8];
}			Extent;

typedef struct Listing
{
	HTAB	   *extents;
	Extent	   *last;			/* usually that of the next page too */
}			Listing;

typedef struct LoadCounts
{
	uint64		loaded;
	uint64		without_room;
}			LoadCounts;

static int	first_shown_extent;
static char *requested_pages;

/* This session's sorted list */
static Extent * listed = NULL;
static long nlisted = 0;

/* Of this session's last load */
static LoadCounts counts;

static void
add_page(const RelFork *fork, BlockNumber blocknum, int usage, void *context)
{
	Listing    *listing = context;
	ExtentKey	key = {*fork, blocknum - blocknum % EXTENT_BLOCKS};
	bool		found;

	if (fork->fork != MAIN_FORKNUM)
		return;
	if (listing->last == NULL || memcmp(&listing->last->key, &key, sizeof(key)) != 0)
	{
		listing->last = hash_search(listing->extents, &key, HASH_ENTER, &found);
		if (!found)
			memset(listing->last->bitmap, 0, sizeof(listing->last->bitmap));
	}
	listing->last->bitmap[blocknum % EXTENT_BLOCKS / 8] |= 1 << blocknum % 8;
}

static int
compare_extents(const void *a, const void *b)
{
	const		ExtentKey *left = a;
	const		ExtentKey *right = b;
	int			order = memcmp(&left->fork, &right->fork, sizeof(RelFork));

	return order != 0 ? order : (left->first > right->first) - (left->first < right->first);
}

/* Takes no locks: a wrong entry only loads a page in vain. */
static void
list_pages(void)
{
	HASHCTL		options = {.keysize = sizeof(ExtentKey),.entrysize = sizeof(Extent),.hcxt = CurrentMemoryContext};
	Listing		listing = {hash_create("cached pages", 1024, &options, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT)};
	HASH_SEQ_STATUS scan;
	Extent	   *extent;

	file_cache_visit_all(add_page, &listing);
	for (int i = 0; i < NBuffers; i++)
	{
		BufferDesc *buffer = GetBufferDescriptor(i);
		BufferTag	tag = buffer->tag;
		RelFork		fork = relfork_make(BufTagGetRelFileLocator(&tag), BufTagGetForkNum(&tag));

		if ((pg_atomic_read_u32(&buffer->state) & (BM_VALID | BM_PERMANENT)) == (BM_VALID | BM_PERMANENT))
			add_page(&fork, tag.blockNum, 0, &listing);
	}
	listed = MemoryContextAllocHuge(TopMemoryContext, hash_get_num_entries(listing.extents) * sizeof(Extent));
	hash_seq_init(&scan, listing.extents);
	while ((extent = hash_seq_search(&scan)) != NULL)
		listed[nlisted++] = *extent;
	hash_destroy(listing.extents);
	qsort(listed, nlisted, sizeof(Extent), compare_extents);
}

/* A part of the list, which begins at the extent whose number was set. */
static const char *
show_cached_pages(void)
{
	StringInfoData part;

	if (!supervisor_session)
		return "";
	if (listed == NULL)
		list_pages();
	initStringInfo(&part);
	for (long i = first_shown_extent; i < nlisted && part.len < PART_BYTES; i++)
	{
		const		Extent *extent = &listed[i];
		const RelFork *fork = &extent->key.fork;
		char		bitmap[2 * sizeof(extent->bitmap) + 1] = {0};
		int			length = sizeof(extent->bitmap);

		while (extent->bitmap[length - 1] == 0)
			length--;
		hex_encode((const char *) extent->bitmap, length, bitmap);
		appendStringInfo(&part, "%u/%u/%u/%u/%s ", fork->spcOid, fork->dbOid, fork->relNumber, extent->key.first, bitmap);
	}
	return part.data;
}

/*
 * Asks for the versions at the replay position, not at the pages' last-written
 * LSNs.  Their floor rises constantly under a busy primary, and the cache would
 * then refuse most answers (rule 2 of file_cache.c).
 */
static void
load_batch(const Extent * extent, int offset, BlockNumber size, void **buffers)
{
	const RelFork *fork = &extent->key.fork;
	BlockNumber first = extent->key.first + offset;
	XLogRecPtr	position = lsn_insert_position();
	XLogRecPtr	versions[BATCH_BLOCKS];
	BlockNumber blocks[BATCH_BLOCKS];
	void	   *places[BATCH_BLOCKS];
	int			nblocks = 0;
	uint64		answered = 0;

	for (int i = 0; i < BATCH_BLOCKS && first + i < size; i++)
	{
		if ((extent->bitmap[(offset + i) / 8] >> (offset + i) % 8 & 1) == 0 || file_cache_contains(fork, first + i))
			continue;
		if (!file_cache_has_room(fork, first + i))
		{
			counts.without_room++;
			continue;
		}
		versions[i] = position;
		blocks[nblocks] = first + i;
		places[nblocks++] = buffers[i];
	}
	if (nblocks == 0)
		return;
	page_client_get_pages(fork, blocks, places, nblocks, position);
	for (int i = 0; i < nblocks; i++)
		if (!PageIsNew((Page) places[i]))
			answered |= UINT64CONST(1) << (blocks[i] - first);
	file_cache_write_answers(fork, first, buffers, answered, versions, ADMIT_IF_FREE);
	counts.loaded += pg_popcount64(answered);
}

static void
parse_extent(const char *text, Extent * extent)
{
	RelFork    *fork = &extent->key.fork;
	int			length = -1;

	memset(extent, 0, sizeof(*extent));
	fork->fork = MAIN_FORKNUM;
	if (sscanf(text, "%u/%u/%u/%u/%n", &fork->spcOid, &fork->dbOid, &fork->relNumber, &extent->key.first, &length) != 4 ||
		length < 0 || extent->key.first % EXTENT_BLOCKS != 0 || strlen(text + length) > 2 * sizeof(extent->bitmap))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("invalid extent \"%s\" in \"%s\"", text, "ogel.load_pages")));
	hex_decode(text + length, strlen(text + length), (char *) extent->bitmap);
}

/* SET takes no snapshot, so a load never conflicts with replay. */
static bool
load_pages(char **list, void **extra, GucSource source)
{
	void	   *buffers[BATCH_BLOCKS];
	char	   *pages;
	char	   *rest;

	if (source != PGC_S_SESSION || !supervisor_session || !RecoveryInProgress())
		return **list == '\0';
	counts = (LoadCounts)
	{
		0
	};
	pages = palloc_aligned(BATCH_BLOCKS * BLCKSZ, PG_IO_ALIGN_SIZE, 0);
	for (int i = 0; i < BATCH_BLOCKS; i++)
		buffers[i] = pages + i * BLCKSZ;
	for (char *text = strtok_r(pstrdup(*list), " ", &rest); text != NULL; text = strtok_r(NULL, " ", &rest))
	{
		Extent		extent;
		BlockNumber size;

		parse_extent(text, &extent);
		size = relsize_get(&extent.key.fork).nblocks;
		for (int offset = 0; size != RELSIZE_ABSENT && offset < EXTENT_BLOCKS; offset += BATCH_BLOCKS)
		{
			CHECK_FOR_INTERRUPTS();
			load_batch(&extent, offset, size, buffers);
		}
	}
	return true;
}

static const char *
show_load_counts(void)
{
	return psprintf(UINT64_FORMAT " " UINT64_FORMAT, counts.loaded, counts.without_room);
}

void
cache_warming_define(void)
{
	int			flags = GUC_NO_SHOW_ALL | GUC_SUPERUSER_ONLY | GUC_DISALLOW_IN_FILE;

	DefineCustomIntVariable("ogel.cached_pages",
							"Shows the supervisor a part of the list of cached pages, from this extent on.",
							NULL, &first_shown_extent, 0, 0, INT_MAX, PGC_SUSET, flags,
							NULL, NULL, show_cached_pages);
	DefineCustomStringVariable("ogel.load_pages",
							   "Loads the supervisor's list of pages into a replica's file cache, and shows the counts.",
							   NULL, &requested_pages, "", PGC_SUSET, flags,
							   load_pages, NULL, show_load_counts);
}
