/*-------------------------------------------------------------------------
 *
 * cache_warming.h
 *	  Fills a replica's file cache with the pages that its primary has cached.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_CACHE_WARMING_H
#define OGEL_CACHE_WARMING_H

extern void cache_warming_define(void);

#endif							/* OGEL_CACHE_WARMING_H */
