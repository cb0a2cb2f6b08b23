/*-------------------------------------------------------------------------
 *
 * session_termination.h
 *	  Reports to the proxy that a session was terminated.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SESSION_TERMINATION_H
#define OGEL_SESSION_TERMINATION_H

extern void session_termination_follow(void);

#endif							/* OGEL_SESSION_TERMINATION_H */
