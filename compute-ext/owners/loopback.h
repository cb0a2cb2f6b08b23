/*-------------------------------------------------------------------------
 *
 * loopback.h
 *	  Keeps dblink, postgres_fdw and subscriptions away from the Unix socket.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_LOOPBACK_H
#define OGEL_LOOPBACK_H

extern void loopback_install(void);

#endif							/* OGEL_LOOPBACK_H */
