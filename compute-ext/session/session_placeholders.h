/*-------------------------------------------------------------------------
 *
 * session_placeholders.h
 *	  Moves the placeholders of custom parameters with their session.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SESSION_PLACEHOLDERS_H
#define OGEL_SESSION_PLACEHOLDERS_H

#include "utils/guc_tables.h"

#define SESSION_PLACEHOLDERS "ogel_proxy.placeholders"

extern void session_placeholders_define(void);
extern void session_placeholders_follow(void);

/* Whether a parameter was defined or removed since the last call. */
extern bool session_placeholders_changed(void);

/* The value that creates them in another backend; empty if there are none. */
extern char *session_placeholders(struct config_generic **settings, int count);

#endif							/* OGEL_SESSION_PLACEHOLDERS_H */
