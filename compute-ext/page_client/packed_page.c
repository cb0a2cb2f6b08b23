/*-------------------------------------------------------------------------
 *
 * packed_page.c
 *	  Pages as they come from the page server.
 *
 * The page server sends a page that nothing changed since it was stored as it
 * is stored: a length (u16) and as many bytes.  BLCKSZ bytes are the page
 * itself, fewer are a zstd frame of it.  So the page server does not unpack
 * what it only passes on, less goes through the network, and here the page is
 * unpacked right into the buffer that it was read for.
 *
 * Most heap pages get one more record after a bulk load: VACUUM marks them
 * all-visible.  Its LSN then precedes the page, in a frame that zstd skips.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <zstd.h>

#include "hint_bits.h"
#include "packed_page.h"
#include "port/pg_bswap.h"
#include "storage/bufpage.h"

/* Replays XLOG_HEAP2_VISIBLE, as the pageserver would. */
static void
apply_visible_mark(const char *packed, uint16 size, char *page)
{
	static const char header[8] = {0x50, 0x2A, 0x4D, 0x18, sizeof(XLogRecPtr)};
	XLogRecPtr	lsn;

	if (size == BLCKSZ || size < sizeof(header) + sizeof(lsn) || memcmp(packed, header, sizeof(header)) != 0)
		return;
	memcpy(&lsn, packed + sizeof(header), sizeof(lsn));
	PageSetAllVisible(page);
	if (!PageIsNew(page))
		PageSetLSN(page, pg_ntoh64(lsn));
}

bool
packed_page_read(const char *packed, char *page)
{
	/* of this process, until it ends: making one costs more than a page */
	static ZSTD_DCtx *context = NULL;
	uint16		size;

	memcpy(&size, packed, sizeof(size));
	size = pg_ntoh16(size);
	packed += sizeof(size);
	if (size == BLCKSZ)
		memcpy(page, packed, BLCKSZ);
	else if ((context == NULL && (context = ZSTD_createDCtx()) == NULL) ||
			 ZSTD_decompressDCtx(context, page, BLCKSZ, packed, size) != BLCKSZ)
		return false;
	apply_visible_mark(packed, size, page);
	hint_bits_restore(page);
	return true;
}
