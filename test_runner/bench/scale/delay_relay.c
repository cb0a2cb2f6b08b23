/*-------------------------------------------------------------------------
 *
 * delay_relay.c
 *	  A TCP relay that delays requests without limiting how many are in flight.
 *
 * Usage: delay_relay PORT DELAY_US, with a listening socket as standard input.
 * It connects each client to PORT on loopback.  The tests' relay in Python would
 * take the benchmark's CPUs, and its timers are no finer than a millisecond.
 *
 *-------------------------------------------------------------------------
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define QUEUE_SIZE	1024

static struct
{
	long		due_us;
	ssize_t		size;
	char		data[1024];
}			queue[QUEUE_SIZE];

static long
now_us(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void
delay_requests(int client, int server, long delay_us)
{
	int			head = 0;
	int			tail = 0;

	for (;;)
	{
		long		wait_us = head == tail ? 1000000 : queue[head].due_us - now_us();
		struct timespec timeout = {wait_us / 1000000, wait_us % 1000000 * 1000};
		struct pollfd input = {(tail + 1) % QUEUE_SIZE == head ? -1 : client, POLLIN};

		if (wait_us <= 0)
		{
			if (send(server, queue[head].data, queue[head].size, MSG_NOSIGNAL) != queue[head].size)
				return;
			head = (head + 1) % QUEUE_SIZE;
		}
		else if (ppoll(&input, 1, &timeout, NULL) > 0)
		{
			queue[tail].size = read(client, queue[tail].data, sizeof(queue[tail].data));
			if (queue[tail].size <= 0)
				return;
			queue[tail].due_us = now_us() + delay_us;
			tail = (tail + 1) % QUEUE_SIZE;
		}
	}
}

/* Through a pipe, which avoids copying: a real network takes no CPU time between its ends. */
static void
forward_responses(int server, int client)
{
	int			ends[2];
	ssize_t		size;

	if (pipe(ends) != 0)
		return;
	fcntl(ends[1], F_SETPIPE_SZ, 1 << 20);
	while ((size = splice(server, NULL, ends[1], NULL, 1 << 20, 0)) > 0)
		for (ssize_t sent; size > 0; size -= sent)
			if ((sent = splice(ends[0], NULL, client, NULL, size, 0)) <= 0)
				return;
}

static int
serve(int client, int port, long delay_us)
{
	struct sockaddr_in address = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}};
	int			server = socket(AF_INET, SOCK_STREAM, 0);
	int			on = 1;
	pid_t		child;

	if (connect(server, (struct sockaddr *) &address, sizeof(address)) != 0)
		return 1;
	setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
	setsockopt(server, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
	if ((child = fork()) == 0)
		forward_responses(server, client);
	else if (child > 0)
		delay_requests(client, server, delay_us);
	shutdown(client, SHUT_RDWR);
	shutdown(server, SHUT_RDWR);
	return 0;
}

int
main(int argc, char **argv)
{
	int			client;

	signal(SIGCHLD, SIG_IGN);
	signal(SIGPIPE, SIG_IGN);
	while (argc == 3 && (client = accept(STDIN_FILENO, NULL, NULL)) >= 0)
	{
		if (fork() == 0)
			return serve(client, atoi(argv[1]), atol(argv[2]));
		close(client);
	}
	return 1;
}
