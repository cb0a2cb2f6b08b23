/*-------------------------------------------------------------------------
 *
 * kept_cache.h
 *	  Saves the file cache's table at a clean stop, and adopts it at a start.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_KEPT_CACHE_H
#define OGEL_KEPT_CACHE_H

/* In the postmaster, in the data directory.  Removes cache files that it cannot adopt. */
extern void kept_cache_adopt(void);
extern bool kept_cache_is_adopted(void);

/* In the state keeper.  Returns the milliseconds until the next call is due. */
extern long kept_cache_save_ahead(void);

extern void kept_cache_process_init(void);

#endif							/* OGEL_KEPT_CACHE_H */
