/*-------------------------------------------------------------------------
 *
 * hint_bits.c
 *	  Restores the hint bits that an all-visible heap page implies.
 *
 * Hint bits are not logged, so pages from the pageserver lack them.  An index
 * scan would look up each row's transaction, dirty the page, and write it to the
 * file cache a second time.
 *
 * VACUUM marks a page all-visible only if every row has HEAP_XMIN_COMMITTED, and
 * the commits precede that record in the WAL.  So the bits are also correct on
 * a replica, and on any branch that has the mark.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/htup_details.h"
#include "hint_bits.h"
#include "storage/bufpage.h"

/* PostgreSQL has not verified the page yet. */
void
hint_bits_restore(char *page)
{
	PageHeader	header = (PageHeader) page;
	OffsetNumber last = PageGetMaxOffsetNumber(page);

	if (!PageIsAllVisible(page) || header->pd_special != BLCKSZ || last > MaxHeapTuplesPerPage)
		return;
	for (OffsetNumber offset = FirstOffsetNumber; offset <= last; offset++)
	{
		ItemId		item = PageGetItemId(page, offset);
		Size		start = ItemIdGetOffset(item);
		HeapTupleHeader row;

		if (!ItemIdIsNormal(item) || start < header->pd_upper || start != MAXALIGN(start) ||
			start + SizeofHeapTupleHeader > BLCKSZ)
			continue;
		row = (HeapTupleHeader) (page + start);
		if ((row->t_infomask & HEAP_XMIN_FROZEN) == 0)
			row->t_infomask |= HEAP_XMIN_COMMITTED;
	}
}
