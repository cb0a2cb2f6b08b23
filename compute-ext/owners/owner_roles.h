/*-------------------------------------------------------------------------
 *
 * owner_roles.h
 *	  Which roles are project owners, and which can reach the host.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_ROLES_H
#define OGEL_OWNER_ROLES_H

/* Extra privileges of owners are granted to this role, of which each is a member. */
#define OWNERS_ROLE "pg_checkpoint"

extern bool is_project_owner(Oid role);
extern bool is_privileged_role(Oid role);

#endif							/* OGEL_OWNER_ROLES_H */
