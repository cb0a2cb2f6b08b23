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
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <zstd.h>

#include "hint_bits.h"
#include "packed_page.h"
#include "port/pg_bswap.h"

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
	hint_bits_restore(page);
	return true;
}
