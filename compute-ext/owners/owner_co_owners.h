/*-------------------------------------------------------------------------
 *
 * owner_co_owners.h
 *	  Keeps a co-owner from changing the owner's role by mistake.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_CO_OWNERS_H
#define OGEL_OWNER_CO_OWNERS_H

extern void owner_co_owners_install(void);

#endif							/* OGEL_OWNER_CO_OWNERS_H */
