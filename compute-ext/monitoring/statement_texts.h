/*-------------------------------------------------------------------------
 *
 * statement_texts.h
 *	  Keeps pg_stat_statements readable in UTF-8 databases.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_STATEMENT_TEXTS_H
#define OGEL_STATEMENT_TEXTS_H

extern void statement_texts_install(void);

#endif							/* OGEL_STATEMENT_TEXTS_H */
