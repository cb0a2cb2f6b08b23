/*-------------------------------------------------------------------------
 *
 * owner_event_triggers.h
 *	  Event triggers of project owners.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_EVENT_TRIGGERS_H
#define OGEL_OWNER_EVENT_TRIGGERS_H

extern void owner_event_triggers_install(void);

#endif							/* OGEL_OWNER_EVENT_TRIGGERS_H */
