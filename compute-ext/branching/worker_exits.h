/*-------------------------------------------------------------------------
 *
 * worker_exits.h
 *	  Records each failure of an extension's background worker.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_WORKER_EXITS_H
#define OGEL_WORKER_EXITS_H

extern void worker_exits_install(void);

#endif							/* OGEL_WORKER_EXITS_H */
