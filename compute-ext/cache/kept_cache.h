/*-------------------------------------------------------------------------
 *
 * kept_cache.h
 *	  Saves the file cache's table at a suspension, and adopts it at a start.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_KEPT_CACHE_H
#define OGEL_KEPT_CACHE_H

/* In the postmaster.  Returns whether the cache file is to be used. */
extern bool kept_cache_adopt(void);
extern bool kept_cache_is_adopted(void);

/* Reads a group of an adopted table, or waits for its reader.  Does not throw. */
extern void kept_cache_load_group(uint32 number);

extern void kept_cache_process_init(void);

#endif							/* OGEL_KEPT_CACHE_H */
