/*-------------------------------------------------------------------------
 *
 * parallel_scan.h
 *	  Prefetching for parallel sequential scans.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_PARALLEL_SCAN_H
#define OGEL_PARALLEL_SCAN_H

#include "nodes/execnodes.h"
#include "relfork.h"

extern void parallel_scan_prepare(ScanState *node);
extern bool parallel_scan_advance(const RelFork *key, BlockNumber block, BlockNumber limit);

#endif
