/*-------------------------------------------------------------------------
 *
 * kept_cache.h
 *	  Saves the file cache's table at a suspension, and adopts it at a start.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_KEPT_CACHE_H
#define OGEL_KEPT_CACHE_H

/* In the postmaster, in the data directory.  Removes a cache file that it cannot adopt. */
extern void kept_cache_adopt(void);
extern bool kept_cache_is_adopted(void);

extern void kept_cache_process_init(void);

#endif							/* OGEL_KEPT_CACHE_H */
