/*-------------------------------------------------------------------------
 *
 * cron_roles.h
 *	  Keeps pg_cron's launcher running after a role is dropped or renamed.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_CRON_ROLES_H
#define OGEL_CRON_ROLES_H

extern void cron_roles_install(void);

#endif							/* OGEL_CRON_ROLES_H */
