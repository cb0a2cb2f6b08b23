/*-------------------------------------------------------------------------
 *
 * quorum_probe.h
 *	  Lets the supervisor test the quorum before it suspends the server.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_QUORUM_PROBE_H
#define OGEL_QUORUM_PROBE_H

extern void quorum_probe_define(void);

#endif							/* OGEL_QUORUM_PROBE_H */
