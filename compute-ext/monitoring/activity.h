/*-------------------------------------------------------------------------
 *
 * activity.h
 *	  Snapshots of all sessions, for the activity history.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_ACTIVITY_H
#define OGEL_ACTIVITY_H

extern void activity_install(void);
extern Size activity_shmem_size(void);
extern void activity_shmem_init(void);

/* This process is OgelBase's own, so its work is not a client's load. */
extern void activity_mark_internal(void);

/* Starts the thread that serves snapshots until the calling process exits. */
extern void activity_serve(void);

#endif							/* OGEL_ACTIVITY_H */
