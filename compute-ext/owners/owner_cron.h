/*-------------------------------------------------------------------------
 *
 * owner_cron.h
 *	  Keeps pg_cron from giving superuser privileges to project owners.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_CRON_H
#define OGEL_OWNER_CRON_H

extern void owner_cron_define(void);
extern void owner_cron_install(void);
extern bool owner_cron_is_enabled(void);
extern void owner_cron_require(void);

#endif							/* OGEL_OWNER_CRON_H */
