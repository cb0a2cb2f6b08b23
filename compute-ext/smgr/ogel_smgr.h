/*-------------------------------------------------------------------------
 *
 * ogel_smgr.h
 *	  The storage manager of permanent relations.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_SMGR_H
#define OGEL_SMGR_H

#include "storage/smgr.h"

/* Returns the storage manager of the primary or of a replica. */
extern const f_smgr *ogel_smgr_install(void);
extern bool ogel_smgr_has(SMgrRelation reln);

#endif							/* OGEL_SMGR_H */
