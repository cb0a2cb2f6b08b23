/*-------------------------------------------------------------------------
 *
 * cron_transactions.h
 *	  Runs the statements of a pg_cron job as a client's session would.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_CRON_TRANSACTIONS_H
#define OGEL_CRON_TRANSACTIONS_H

extern void cron_transactions_install(void);

#endif							/* OGEL_CRON_TRANSACTIONS_H */
