/*-------------------------------------------------------------------------
 *
 * smgr_select.h
 *	  Selects the storage manager of a relation.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SMGR_SELECT_H
#define OGEL_SMGR_SELECT_H

#include "storage/smgr.h"

/* remote is the storage manager of permanent relations. */
extern void smgr_select_install(const f_smgr *remote);

#endif							/* OGEL_SMGR_SELECT_H */
