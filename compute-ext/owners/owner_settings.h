/*-------------------------------------------------------------------------
 *
 * owner_settings.h
 *	  Custom settings on the roles and databases of project owners.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_SETTINGS_H
#define OGEL_OWNER_SETTINGS_H

extern void owner_settings_install(void);

#endif							/* OGEL_OWNER_SETTINGS_H */
