/*-------------------------------------------------------------------------
 *
 * hint_bits.h
 *	  Restores the hint bits that an all-visible heap page implies.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_HINT_BITS_H
#define OGEL_HINT_BITS_H

extern void hint_bits_restore(char *page);

#endif							/* OGEL_HINT_BITS_H */
