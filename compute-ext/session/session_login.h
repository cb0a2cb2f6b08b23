/*-------------------------------------------------------------------------
 *
 * session_login.h
 *	  Whether a role could still log in.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SESSION_LOGIN_H
#define OGEL_SESSION_LOGIN_H

#include "datatype/timestamp.h"

extern void session_login_define(void);
extern void session_login_begin(void);

/* Both skip the checks of the database if it is InvalidOid. */
extern bool session_login_is_permitted(Oid role, Oid database);
extern void session_login_require(Oid role, Oid database);

/* When the role's password expires; DT_NOEND if it never does. */
extern TimestampTz session_login_expiry(Oid role);

/* The empty string if the role has no password, or does not exist. */
extern char *session_login_verifier(Oid role);

/* Identifies a role together with its current password. */
extern uint32 session_login_id(Oid role);

/* The ID with which this session began. */
extern uint32 session_login_own_id(void);

#endif							/* OGEL_SESSION_LOGIN_H */
