/*-------------------------------------------------------------------------
 *
 * key_prefetch.c
 *	  Prefetching for a batch of B-tree lookups.
 *
 * A lookup waits for its leaf page and then for its heap page.  When the keys
 * of the next lookups are known, all of them descend the tree together: the
 * missing pages of a level are requested at once, and finally the heap pages.
 * A batch costs one round trip per level instead of one per page.
 *
 * The descent only produces hints.  It holds one lock at a time, takes no
 * predicate locks, and ignores concurrent splits; a key that reaches an
 * unexpected page is dropped.  The real scan repeats the lookup, so batches run
 * only while the process misses pages.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/visibilitymap.h"
#include "early_evaluation.h"
#include "guc.h"
#include "key_prefetch.h"
#include "miscadmin.h"
#include "readahead.h"
#include "storage/bufmgr.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#define FIRST_BATCH			8

/* After a full batch that found all pages cached */
#define PAUSE				512

/* index_prefetch.c continues from there */
#define HEAP_PAGES_PER_KEY	16

typedef struct Batch
{
	KeyLookup  *lookup;
	int			nkeys;
	BlockNumber blocks[MAX_READAHEAD];	/* each key's next page, or P_NONE */
	int			nrequested;
} Batch;

/* The leaf pages of a batch must stay in shared buffers until their lookups. */
static int
largest_batch(void)
{
	return Min(ogel_readahead, NBuffers / 8);
}

/* Returns how many keys the caller should prefetch now, which may be none. */
int
key_prefetch_begin_batch(KeyPace *pace)
{
	bool		missed = pace->misses != readahead_misses;

	pace->misses = readahead_misses;
	if (pace->pause > 0)
	{
		pace->pause--;
		return 0;
	}
	return missed ? Min(Max(pace->size, FIRST_BATCH), largest_batch()) : 0;
}

/* Returns false unless the scan keys are one equality for each leading column. */
bool
key_prefetch_init(KeyLookup *lookup, Relation index, ScanKey keys, int nkeys)
{
	if (index->rd_rel->relam != BTREE_AM_OID || !RelationIsPermanent(index) || nkeys == 0)
		return false;
	memset(lookup, 0, offsetof(KeyLookup, search.scankeys));
	for (int i = 0; i < nkeys; i++)
	{
		ScanKey		key = &keys[i];
		Oid			compare;

		if (key->sk_attno != i + 1 || key->sk_strategy != BTEqualStrategyNumber ||
			(key->sk_flags & (SK_ROW_HEADER | SK_SEARCHNULL | SK_SEARCHNOTNULL)))
			return false;
		compare = get_opfamily_proc(index->rd_opfamily[i], index->rd_opcintype[i],
									OidIsValid(key->sk_subtype) ? key->sk_subtype : index->rd_opcintype[i],
									BTORDER_PROC);
		if (!OidIsValid(compare) || !function_is_harmless(compare))
			return false;
		ScanKeyEntryInitialize(&lookup->search.scankeys[i], index->rd_indoption[i] << SK_BT_INDOPTION_SHIFT,
							   key->sk_attno, InvalidStrategy, key->sk_subtype, key->sk_collation,
							   compare, key->sk_argument);
	}
	lookup->index = index;
	lookup->search.keysz = nkeys;
	_bt_metaversion(index, &lookup->search.heapkeyspace, &lookup->search.allequalimage);
	return true;
}

static void
request(Batch *batch, Relation relation, BlockNumber block)
{
	RelFork		key = relfork_make(relation->rd_locator, MAIN_FORKNUM);

	if (!readahead_is_remote(&key, block))
		return;
	readahead_advise(&key, block, 1);
	batch->nrequested++;
}

/* Loads key n and locks its next page.  InvalidBuffer drops the key. */
static Buffer
lock_page(Batch *batch, int n, uint32 level)
{
	KeyLookup  *lookup = batch->lookup;
	BlockNumber block = batch->blocks[n];
	Buffer		buffer;
	Page		page;

	CHECK_FOR_INTERRUPTS();
	batch->blocks[n] = P_NONE;
	if (block == P_NONE || !lookup->load(lookup->arg, n, lookup->search.scankeys))
		return InvalidBuffer;
	buffer = ReadBuffer(lookup->index, block);
	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	page = BufferGetPage(buffer);
	if (!PageIsNew(page) && PageGetSpecialSize(page) == MAXALIGN(sizeof(BTPageOpaqueData)))
	{
		BTPageOpaque opaque = BTPageGetOpaque(page);

		if (!P_IGNORE(opaque) && opaque->btpo_level == level &&
			PageGetMaxOffsetNumber(page) >= P_FIRSTDATAKEY(opaque))
			return buffer;
	}
	UnlockReleaseBuffer(buffer);
	return InvalidBuffer;
}

/* The first item that is not less than the key.  Never the first of an internal page. */
static OffsetNumber
lower_bound(KeyLookup *lookup, Page page)
{
	int			begin = P_FIRSTDATAKEY(BTPageGetOpaque(page));
	int			end = PageGetMaxOffsetNumber(page) + 1;

	while (begin < end)
	{
		int			middle = (begin + end) / 2;

		if (_bt_compare(lookup->index, &lookup->search, page, middle) > 0)
			begin = middle + 1;
		else
			end = middle;
	}
	return begin;
}

/* Moves all keys from this internal level to the next, and requests the pages there. */
static void
descend(Batch *batch, uint32 level)
{
	for (int n = 0; n < batch->nkeys; n++)
	{
		Buffer		buffer = lock_page(batch, n, level);
		Page		page;
		ItemId		item;

		if (!BufferIsValid(buffer))
			continue;
		page = BufferGetPage(buffer);
		item = PageGetItemId(page, lower_bound(batch->lookup, page) - 1);
		batch->blocks[n] = BTreeTupleGetDownLink((IndexTuple) PageGetItem(page, item));
		UnlockReleaseBuffer(buffer);
	}
	for (int n = 0; n < batch->nkeys; n++)
		if (batch->blocks[n] != P_NONE)
			request(batch, batch->lookup->index, batch->blocks[n]);
	readahead_send();
}

/* Stores the heap blocks of key n's first matches on a leaf page, and returns how many. */
static int
matching_blocks(KeyLookup *lookup, int n, Page page, BlockNumber *blocks)
{
	int			limit = lookup->first_match ? 1 : HEAP_PAGES_PER_KEY;
	int			count = 0;

	for (OffsetNumber offset = lower_bound(lookup, page);
		 count < limit && offset <= PageGetMaxOffsetNumber(page) &&
		 _bt_compare(lookup->index, &lookup->search, page, offset) == 0; offset++)
	{
		ItemId		item = PageGetItemId(page, offset);
		IndexTuple	tuple = (IndexTuple) PageGetItem(page, item);
		bool		posting = BTreeTupleIsPosting(tuple);
		ItemPointer tids = posting ? BTreeTupleGetPosting(tuple) : &tuple->t_tid;
		int			ntids = posting ? BTreeTupleGetNPosting(tuple) : 1;

		if (count == 0 && lookup->first_rows != NULL && !ItemIdIsDead(item))
			lookup->first_rows[n] = tids[0];
		for (int i = 0; i < ntids && count < limit && !ItemIdIsDead(item); i++)
			if (count == 0 || blocks[count - 1] != ItemPointerGetBlockNumber(&tids[i]))
				blocks[count++] = ItemPointerGetBlockNumber(&tids[i]);
	}
	return count;
}

/* Requests heap pages up to the read-ahead's capacity.  Returns for how many keys. */
static int
request_heap_pages(Batch *batch)
{
	KeyLookup  *lookup = batch->lookup;
	BlockNumber blocks[MAX_READAHEAD + HEAP_PAGES_PER_KEY];
	Buffer		map = InvalidBuffer;
	int			nblocks = 0;
	int			n;

	for (n = 0; n < batch->nkeys && nblocks < MAX_READAHEAD; n++)
	{
		Buffer		buffer = lock_page(batch, n, 0);

		if (!BufferIsValid(buffer))
			continue;
		nblocks += matching_blocks(lookup, n, BufferGetPage(buffer), blocks + nblocks);
		UnlockReleaseBuffer(buffer);
	}
	for (int i = 0; i < nblocks; i++)
		if (!lookup->index_only || !VM_ALL_VISIBLE(lookup->heap, blocks[i], &map))
			request(batch, lookup->heap, blocks[i]);
	if (BufferIsValid(map))
		ReleaseBuffer(map);
	readahead_send();
	return n;
}

/*
 * Prefetches for keys 0 to nkeys - 1, and returns how many of them are done:
 * fewer if they have many matches.  Caller must hold no buffer lock.
 */
int
key_prefetch_run(KeyLookup *lookup, KeyPace *pace, int nkeys)
{
	Batch		batch = {.lookup = lookup,.nkeys = nkeys};
	Buffer		root = _bt_getroot(lookup->index, NULL, BT_READ);
	int			done = nkeys;

	Assert(nkeys <= MAX_READAHEAD);
	if (BufferIsValid(root))
	{
		uint32		level = BTPageGetOpaque(BufferGetPage(root))->btpo_level;

		for (int n = 0; n < nkeys; n++)
			batch.blocks[n] = BufferGetBlockNumber(root);
		_bt_relbuf(lookup->index, root);
		for (; level > 0; level--)
			descend(&batch, level);
		if (lookup->heap != NULL)
			done = request_heap_pages(&batch);
	}
	if (batch.nrequested == 0 && (done < nkeys || nkeys >= largest_batch()))
		pace->pause = PAUSE;
	pace->size = done < nkeys ? done : Max(pace->size, 2 * nkeys);
	return done;
}
