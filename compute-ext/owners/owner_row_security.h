/*-------------------------------------------------------------------------
 *
 * owner_row_security.h
 *	  Lets a project owner read and write all rows with row_security = off.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_OWNER_ROW_SECURITY_H
#define OGEL_OWNER_ROW_SECURITY_H

extern void owner_row_security_install(void);

#endif							/* OGEL_OWNER_ROW_SECURITY_H */
