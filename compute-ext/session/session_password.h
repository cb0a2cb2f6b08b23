/*-------------------------------------------------------------------------
 *
 * session_password.h
 *	  Keeps the verifier of a password that is set again.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SESSION_PASSWORD_H
#define OGEL_SESSION_PASSWORD_H

extern void session_password_install(void);

#endif							/* OGEL_SESSION_PASSWORD_H */
