/*-------------------------------------------------------------------------
 *
 * page_address.h
 *	  Where the page server is now, for all processes.
 *
 *-------------------------------------------------------------------------
 */
#ifndef OGEL_PAGE_ADDRESS_H
#define OGEL_PAGE_ADDRESS_H

extern void page_address_define(void);
extern Size page_address_shmem_size(void);
extern void page_address_shmem_init(void);

/* Who waits for the page server looks so often whether it has moved. */
extern int	page_address_interval_ms(void);

/*
 * For the state keeper only: looks a new name up, and the present one anew when
 * nobody gets through.  Until there is an answer, the old setting stays in
 * force.
 */
extern void page_address_keep(void);

/* The page server could not be reached. */
extern void page_address_failed(void);

/* Grows whenever this process finds that the address has changed */
extern uint32 page_address_generation(void);

/* "host:port"; what SHOW ogel.page_server says too */
extern const char *page_address(void);
extern bool split_address(const char *address, char *host, size_t hostsize,
						  char *port, size_t portsize);

/* What the state keeper has found for the host's name, or "" */
extern const char *page_address_numeric(void);

/* The state keeper is asking for it: nobody else should. */
extern bool page_address_is_awaited(void);

#endif							/* OGEL_PAGE_ADDRESS_H */
