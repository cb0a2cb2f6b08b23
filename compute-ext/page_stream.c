/*-------------------------------------------------------------------------
 *
 * page_stream.c
 *	  Messages to and from the page server on an established stream.
 *
 * libpq makes the connection, checks who may ask and starts the COPY.  After
 * that it would copy each page twice more, from its buffer to a message and
 * before that within the buffer.  So the frames of the stream are read from the
 * socket right into the messages that their users keep, except for their first
 * 8 kB:
 *
 *		type u8 | length u32, itself included | length - 4 bytes
 *
 * Type 'd' carries an answer, 'E' says why the server ends the stream, 'N' and
 * 'S' (notice, parameter) mean nothing here, any other ends it.  A length is
 * believed only up to that of the largest answer.
 *
 * Nothing here waits or throws.  What was received or sent in part goes on
 * with the next call, whatever happened in between: an error raised while
 * waiting does not leave the stream in the middle of a frame.
 *
 * Sending never waits for room in the socket, since the server may wait just
 * then for its answers to be read.  What does not go out at once is sent when
 * answers are waited for.  It is little: each request ahead has a slot of the
 * readahead, so that there are at most 512 of about 50 bytes, and one other.
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <openssl/err.h>
#include <openssl/ssl.h>
#include <sys/socket.h>
#include <sys/uio.h>

#include "page_message.h"
#include "page_protocol.h"
#include "page_stream.h"
#include "port/pg_bswap.h"

#define HEAD_SIZE		5
#define OUTPUT_SIZE		32768

static pgsocket sock = PGINVALID_SOCKET;
static SSL *ssl = NULL;
static char failure[512];

/* Received, but not yet part of a body.  An answer of one page fits, so it takes one system call. */
static char input[BLCKSZ + 64];
static int	input_size;

/* Being received, as soon as its head was whole */
static char *body = NULL;
static char body_type;
static int	body_size;
static int	body_got;

/* Sent up to output_begin, put up to output_end */
static char output[OUTPUT_SIZE];
static int	output_begin;
static int	output_end;

const char *
page_stream_failure(void)
{
	return failure;
}

void
page_stream_end(void)
{
	if (body != NULL)
		page_message_free(body);
	body = NULL;
	input_size = 0;
	output_begin = output_end = 0;
	sock = PGINVALID_SOCKET;
	ssl = NULL;
}

void
page_stream_begin(pgsocket connected, void *ssl_or_null)
{
	page_stream_end();
	sock = connected;
	ssl = ssl_or_null;
	if (ssl != NULL)
		SSL_set_read_ahead(ssl, 1); /* one system call per record, not two */
}

/* Reads or writes with TLS, and reports the result as recv() and send() do. */
static ssize_t
transfer_encrypted(bool is_write, void *bytes, int size)
{
	int			count;
	int			error;

	errno = 0;
	count = is_write ? SSL_write(ssl, bytes, size) : SSL_read(ssl, bytes, size);
	if (count > 0)
		return count;
	/* Unlike SSL_get_error(), this ignores errors of the client's connection. */
	if (errno == EAGAIN || errno == EINTR)
		return -1;
	error = errno;
	ERR_clear_error();
	errno = error == 0 ? ECONNABORTED : error;
	return -1;
}

static StreamResult
ended(const char *reason)
{
	strlcpy(failure, reason, sizeof(failure));
	return STREAM_ENDED;
}

/* A call on the socket failed: for now, or for good? */
static StreamResult
wait_or_end(const char *what)
{
	if (errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR)
		return STREAM_WAIT;
	snprintf(failure, sizeof(failure), "could not %s server: %s", what, strerror(errno));
	return STREAM_ENDED;
}

bool
page_stream_output_waits(void)
{
	return output_begin < output_end;
}

StreamResult
page_stream_flush(void)
{
	while (output_begin < output_end)
	{
		int			size = output_end - output_begin;
		ssize_t		sent = ssl ? transfer_encrypted(true, output + output_begin, size) :
			send(sock, output + output_begin, size, MSG_NOSIGNAL);

		if (sent < 0)
			return wait_or_end("send data to");
		output_begin += sent;
	}
	output_begin = output_end = 0;
	return STREAM_DONE;
}

StreamResult
page_stream_send(const char *message, int size)
{
	uint32		length = pg_hton32(size + 4);

	if (output_begin > 0)
	{
		memmove(output, output + output_begin, output_end - output_begin);
		output_end -= output_begin;
		output_begin = 0;
	}
	if (size > OUTPUT_SIZE - output_end - HEAD_SIZE)
		return ended("the server is not reading requests");
	output[output_end] = 'd';
	memcpy(output + output_end + 1, &length, sizeof(length));
	memcpy(output + output_end + HEAD_SIZE, message, size);
	output_end += HEAD_SIZE + size;
	return page_stream_flush();
}

/* The value of a field of an error message that came whole, or "". */
static const char *
error_field(char code)
{
	const char *end = body + body_size;

	for (const char *at = body; at < end && *at != '\0';)
	{
		const char *value = at + 1;
		const char *value_end = memchr(value, '\0', end - value);

		if (value_end == NULL)
			break;
		if (*at == code)
			return value;
		at = value_end + 1;
	}
	return "";
}

static StreamResult
ended_by_server(char type)
{
	if (type != 'E')
		return ended("the server ended the stream");
	snprintf(failure, sizeof(failure), "%s:  %s: %s",
			 error_field('S'), error_field('C'), error_field('M'));
	return STREAM_ENDED;
}

/* The head is whole: makes room for what belongs to it. */
static StreamResult
begin_body(void)
{
	uint32		length;

	memcpy(&length, input + 1, sizeof(length));
	length = pg_ntoh32(length);
	if (input[0] == '\0' || strchr("dENS", input[0]) == NULL)
		return ended_by_server(input[0]);
	if (length < 4 || length - 4 > PAGE_ANSWER_MAX_SIZE)
		return ended("invalid response length");
	body = page_message_alloc(length - 4);
	if (body == NULL)
		return ended("out of memory");
	body_type = input[0];
	body_size = length - 4;
	body_got = Min(input_size - HEAD_SIZE, body_size);
	memcpy(body, input + HEAD_SIZE, body_got);
	input_size -= HEAD_SIZE + body_got;
	memmove(input, input + HEAD_SIZE + body_got, input_size);
	return STREAM_DONE;
}

/* Takes what has come: of the body if there is one, and of the frames after it. */
static StreamResult
receive_some(void)
{
	struct iovec iov[2];
	struct msghdr message = {.msg_iov = iov};
	int			body_left = body == NULL ? 0 : body_size - body_got;
	ssize_t		got;

	if (body != NULL)
		iov[message.msg_iovlen++] = (struct iovec) {body + body_got, body_left};
	iov[message.msg_iovlen++] = (struct iovec) {input + input_size, sizeof(input) - input_size};
	got = ssl ? transfer_encrypted(false, iov[0].iov_base, iov[0].iov_len) : recvmsg(sock, &message, 0);
	if (got < 0)
		return wait_or_end("receive data from");
	if (got == 0)
		return ended("server closed the connection unexpectedly");
	body_got += Min(got, body_left);
	input_size += got - Min(got, body_left);
	return STREAM_DONE;
}

StreamResult
page_stream_receive(char **message, int *size)
{
	StreamResult result = STREAM_DONE;

	while (result == STREAM_DONE)
	{
		if (body == NULL)
			result = input_size < HEAD_SIZE ? receive_some() : begin_body();
		else if (body_got < body_size)
			result = receive_some();
		else if (body_type == 'E')
			result = ended_by_server('E');
		else
		{
			char	   *whole = body;

			body = NULL;
			if (body_type == 'd')
			{
				*message = whole;
				*size = body_size;
				return STREAM_DONE;
			}
			page_message_free(whole);
		}
	}
	return result;
}
