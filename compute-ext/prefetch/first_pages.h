/*-------------------------------------------------------------------------
 *
 * first_pages.h
 *	  The catalog pages that connections read first.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_FIRST_PAGES_H
#define OGEL_FIRST_PAGES_H

#include "hot_list.h"

/* Kept at most */
#define FIRST_PAGES		256

extern Size first_pages_shmem_size(void);
extern void first_pages_shmem_init(void);

/* blocks from the first on whose bits are set are about to come from the page server */
extern void first_pages_read(const RelFork *key, BlockNumber first, uint64 blocks);

/* in the order in which they were read; returns how many */
extern int	first_pages_list(HotPage *pages);

#endif							/* OGEL_FIRST_PAGES_H */
