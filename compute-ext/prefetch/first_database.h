/*-------------------------------------------------------------------------
 *
 * first_database.h
 *	  The database that the first client will probably ask for.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_FIRST_DATABASE_H
#define OGEL_FIRST_DATABASE_H

/* for the state keeper, at its start */
extern void first_database_prepare(void);

#endif							/* OGEL_FIRST_DATABASE_H */
