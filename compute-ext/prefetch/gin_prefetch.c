/*-------------------------------------------------------------------------
 *
 * gin_prefetch.c
 *	  Prefetching for VACUUM of a GIN index.
 *
 * Other access methods delete index entries in block order.  GIN follows the
 * right links of its leaves: those of the entry tree, and in between those of
 * each posting tree.  The parents of the leaves list them in the same order,
 * so a walk along the parents tells which leaves come next.
 *
 * PostgreSQL has no hook in VACUUM, so a walk is inferred from the pages that
 * a vacuuming process misses.  It runs inside the storage manager, where it
 * cannot use shared buffers, and requests its parents from the pageserver.
 * Those can be outdated, and a page of another kind of index could resemble
 * one of GIN.  Both can cause only useless requests: each page is checked
 * before its links are used, and prefetched pages obey hazard H11.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/ginblock.h"
#include "access/itup.h"
#include "gin_prefetch.h"
#include "guc.h"
#include "lwlsn.h"
#include "page_client.h"
#include "readahead.h"
#include "relsize.h"
#include "storage/proc.h"

#define MAX_LINKS			(BLCKSZ / sizeof(PostingItem))
#define MAX_AHEAD			64
#define MAX_DEPTH			16

/* Parents that one miss may read in search of leaves that are not cached */
#define MAX_PARENTS			8

/* readahead.c predicts this many ascending reads with gaps up to MAX_GAP. */
#define SEQUENTIAL_READS	4
#define MAX_GAP				32

/* Unpredicted steps along the entry tree's leaves after which a walk searches for its position */
#define FIRST_PATIENCE		2

typedef struct Walk
{
	BlockNumber links[MAX_LINKS];	/* the children of the current parent */
	int			nlinks;
	int			next;			/* the first link that has not been considered */
	BlockNumber next_parent;
	BlockNumber ahead[MAX_AHEAD];	/* requested leaves that have not been
									 * read */
	int			nahead;
}			Walk;

static struct
{
	RelFork		key;
	BlockNumber nblocks;
	BlockNumber last_block;
	int			ascending;		/* reads in a row, up to SEQUENTIAL_READS */
	BlockNumber next_entry_leaf;
	uint64		unpredicted;
	uint64		patience;		/* doubles with each search, which may read
								 * all parents */
	int			predicted;		/* since the last search, up to MAX_AHEAD */
	Walk		entries;
	Walk		postings;
}			vacuum;

/* Other pages with a special space of this size end with a page type above 0xFF. */
static bool
is_tree_page(Page page)
{
	PageHeader	header = (PageHeader) page;

	return header->pd_special == BLCKSZ - MAXALIGN(sizeof(GinPageOpaqueData)) &&
		header->pd_lower <= header->pd_special &&
		(GinPageGetOpaque(page)->flags & ~(GIN_DATA | GIN_LEAF | GIN_INCOMPLETE_SPLIT | GIN_COMPRESSED)) == 0;
}

/* NULL if the item is not a tuple within the page. */
static IndexTuple
entry_at(Page page, OffsetNumber offset)
{
	ItemId		item = PageGetItemId(page, offset);
	Size		start = ItemIdGetOffset(item);

	if (!ItemIdIsNormal(item) || start != MAXALIGN(start) || start + sizeof(IndexTupleData) > BLCKSZ)
		return NULL;
	return (IndexTuple) (page + start);
}

static void
stop(Walk * walk)
{
	walk->nlinks = walk->next = walk->nahead = 0;
	walk->next_parent = InvalidBlockNumber;
}

static void
enter_parent(Walk * walk, Page page)
{
	walk->nlinks = walk->next = 0;
	walk->next_parent = GinPageGetOpaque(page)->rightlink;
	if (GinPageIsData(page))
	{
		int			count = Min(GinPageGetOpaque(page)->maxoff, GinDataPageMaxDataSize / sizeof(PostingItem));

		for (OffsetNumber offset = FirstOffsetNumber; offset <= count; offset++)
			walk->links[walk->nlinks++] = PostingItemGetBlockNumber(GinDataPageGetPostingItem(page, offset));
		return;
	}
	for (OffsetNumber offset = FirstOffsetNumber; offset <= Min(PageGetMaxOffsetNumber(page), MAX_LINKS); offset++)
	{
		IndexTuple	entry = entry_at(page, offset);

		if (entry != NULL)
			walk->links[walk->nlinks++] = GinGetDownlink(entry);
	}
}

/* Makes the block the walk's parent.  Returns false, and changes nothing, unless it is an inner page. */
static bool
fetch_parent(Walk * walk, BlockNumber block)
{
	PGAlignedBlock page;
	void	   *buffer = page.data;

	if (block >= vacuum.nblocks)
		return false;
	page_client_get_pages(&vacuum.key, &block, &buffer, 1, lwlsn_for_pages(&vacuum.key, &block, 1));
	if (!is_tree_page(page.data) || GinPageIsLeaf(page.data))
		return false;
	enter_parent(walk, page.data);
	return true;
}

static bool
move_right(Walk * walk)
{
	BlockNumber block = walk->next_parent;

	walk->next_parent = InvalidBlockNumber;
	return fetch_parent(walk, block);
}

static void
request_leaves(Walk * walk)
{
	int			window = Min(ogel_readahead, MAX_AHEAD);
	int			parents = 0;

	if (walk->nahead > window / 2)
		return;
	while (walk->nahead < window)
	{
		if (walk->next < walk->nlinks)
		{
			BlockNumber block = walk->links[walk->next++];

			if (block >= vacuum.nblocks || !readahead_is_remote(&vacuum.key, block))
				continue;
			readahead_want(&vacuum.key, block);
			walk->ahead[walk->nahead++] = block;
		}
		else if (parents++ == MAX_PARENTS || !move_right(walk))
			break;
	}
	readahead_send();
}

/* If the walk has requested this leaf, forgets it and the earlier ones. */
static bool
pass_leaf(Walk * walk, BlockNumber block)
{
	for (int i = 0; i < walk->nahead; i++)
		if (walk->ahead[i] == block)
		{
			walk->nahead -= i + 1;
			memmove(walk->ahead, walk->ahead + i + 1, walk->nahead * sizeof(BlockNumber));
			return true;
		}
	return false;
}

/* Positions the walk after this leaf of the entry tree, or else at its end. */
static void
search_entry_leaf(Walk * walk, BlockNumber leaf)
{
	BlockNumber leftmost = GIN_ROOT_BLKNO;

	stop(walk);
	for (int depth = 0; depth < MAX_DEPTH && fetch_parent(walk, leftmost) && walk->nlinks > 0; depth++)
		leftmost = walk->links[0];

	/* The limit ends a cycle of corrupt links. */
	for (BlockNumber parents = 0; parents < vacuum.nblocks; parents++)
	{
		while (walk->next < walk->nlinks)
			if (walk->links[walk->next++] == leaf)
				return;
		if (!move_right(walk))
			return;
	}
}

static void
request_posting_roots(Page leaf)
{
	int			left = Min(ogel_readahead, MAX_AHEAD);

	for (OffsetNumber offset = FirstOffsetNumber; offset <= PageGetMaxOffsetNumber(leaf) && left > 0; offset++)
	{
		IndexTuple	entry = entry_at(leaf, offset);

		if (entry != NULL && GinIsPostingTree(entry) && GinGetPostingTree(entry) < vacuum.nblocks &&
			readahead_is_remote(&vacuum.key, GinGetPostingTree(entry)))
		{
			readahead_want(&vacuum.key, GinGetPostingTree(entry));
			left--;
		}
	}
	readahead_send();
}

static void
see_entry_leaf(BlockNumber block, Page page, bool is_sequential)
{
	bool		is_linked = block == vacuum.next_entry_leaf;
	bool		is_predicted = pass_leaf(&vacuum.entries, block);

	vacuum.next_entry_leaf = GinPageGetOpaque(page)->rightlink;
	if (is_sequential)
		return;
	request_posting_roots(page);
	if (is_predicted)
	{
		vacuum.unpredicted = 0;
		if (vacuum.predicted < MAX_AHEAD && ++vacuum.predicted == MAX_AHEAD)
			vacuum.patience = FIRST_PATIENCE;
	}
	else if (!is_linked)
		return;					/* an insertion from the pending list */
	else if (++vacuum.unpredicted >= vacuum.patience)
	{
		vacuum.unpredicted = vacuum.predicted = 0;
		vacuum.patience *= 2;
		search_entry_leaf(&vacuum.entries, block);
	}
	request_leaves(&vacuum.entries);
}

/* VACUUM descends to a posting tree's leftmost leaf, so the last inner page that it reads is the first parent. */
static void
see_posting_page(BlockNumber block, Page page, bool is_sequential)
{
	Walk	   *walk = &vacuum.postings;

	if (!GinPageIsLeaf(page))
	{
		stop(walk);
		enter_parent(walk, page);
	}
	else if (!pass_leaf(walk, block))
		return;
	if (!is_sequential)
		request_leaves(walk);
}

void
gin_prefetch_after_miss(const RelFork *key, BlockNumber block, char *page)
{
	RelSize		size;

	if (MyProc == NULL || (MyProc->statusFlags & PROC_IN_VACUUM) == 0 || ogel_readahead == 0 ||
		key->fork != MAIN_FORKNUM || !is_tree_page(page) || !relsize_lookup(key, &size))
		return;
	if (memcmp(&vacuum.key, key, sizeof(RelFork)) != 0)
	{
		vacuum.key = *key;
		vacuum.last_block = vacuum.next_entry_leaf = InvalidBlockNumber;
		vacuum.unpredicted = vacuum.predicted = 0;
		vacuum.patience = FIRST_PATIENCE;
		stop(&vacuum.entries);
		stop(&vacuum.postings);
	}
	vacuum.nblocks = size.logged;

	/* The cleanup phase reads all pages in block order. */
	if (block > vacuum.last_block && block - vacuum.last_block <= MAX_GAP)
		vacuum.ascending = Min(vacuum.ascending + 1, SEQUENTIAL_READS);
	else
		vacuum.ascending = 0;
	vacuum.last_block = block;

	if (GinPageIsData(page))
		see_posting_page(block, page, vacuum.ascending == SEQUENTIAL_READS);
	else if (GinPageIsLeaf(page))
		see_entry_leaf(block, page, vacuum.ascending == SEQUENTIAL_READS);
}
