"""A client at the protocol's level: it says whole messages, and hears answers without what may differ between servers.

libpq logs it in; from then on the socket is ours.
"""

from __future__ import annotations

import os
import socket
import struct
from dataclasses import dataclass

from psycopg import pq

from twin.session import Lost

ANSWER_S = 30
# Clients are told these settings whenever they change.
TOLD = (
    "application_name client_encoding DateStyle default_transaction_read_only integer_datetimes IntervalStyle "
    "is_superuser server_encoding server_version session_authorization standard_conforming_strings TimeZone"
).split()
# Of an error or notice: severity, SQLSTATE, text, detail, position. The others name places in PostgreSQL's source.
COMPARED = b"VCMDP"
FIRST_OWN_OID = 16384

Answer = tuple[object, ...]


@dataclass(frozen=True)
class Message:
    """As it is sent, and for people. `statement`: the name of the one that it prepares, binds or describes."""

    data: bytes
    text: str
    statement: str | None = None

    @property
    def tag(self) -> str:
        return chr(self.data[0])


def message(tag: str, body: bytes, text: str, statement: str | None = None) -> Message:
    return Message(tag.encode() + struct.pack("!I", len(body) + 4) + body, text, statement)


def name(text: str) -> bytes:
    return text.encode() + b"\0"


def short(sql: str) -> str:
    return sql if len(sql) < 300 else f"{sql[:40]}… ({len(sql)} bytes)"


def simple(sql: str) -> Message:
    return message("Q", name(sql), f"Query({short(sql)})")


def parse(statement: str, sql: str, types: tuple[int, ...] = ()) -> Message:
    body = name(statement) + name(sql) + struct.pack(f"!H{len(types)}I", len(types), *types)
    return message(
        "P", body, f"Parse({statement!r}, {short(sql)}{', types ' + str(types) if types else ''})", statement
    )


def bind(
    portal: str, statement: str, values: tuple[str | None, ...], binary: bool = False, numbers: bool = False
) -> Message:
    """`binary`: all results are; `numbers`: the parameters are integers in binary. Else both are text."""
    encoded = [
        None if value is None else struct.pack("!i", int(value)) if numbers else value.encode() for value in values
    ]
    body = name(portal) + name(statement) + struct.pack("!HHH", 1, numbers, len(values))
    for value in encoded:
        body += struct.pack("!i", -1) if value is None else struct.pack("!i", len(value)) + value
    body += struct.pack("!HH", 1, binary)
    how = (", numbers in binary" if numbers else "") + (", binary results" if binary else "")
    return message("B", body, f"Bind({portal!r}, {statement!r}, {values}{how})", statement)


def describe(kind: str, which: str) -> Message:
    return message("D", kind.encode() + name(which), f"Describe({kind} {which!r})", which if kind == "S" else None)


def execute(portal: str, rows: int = 0) -> Message:
    return message(
        "E", name(portal) + struct.pack("!I", rows), f"Execute({portal!r}{f', {rows} rows' if rows else ''})"
    )


def close(kind: str, which: str) -> Message:
    return message("C", kind.encode() + name(which), f"Close({kind} {which!r})")


def call(function: int, *values: int) -> Message:
    """The protocol's own way to call a function, with integers in binary."""
    body = struct.pack("!IHHH", function, 1, 1, len(values))
    body += b"".join(struct.pack("!ii", 4, value) for value in values) + struct.pack("!H", 1)
    return message("F", body, f"FunctionCall({function}, {values})")


def copy_rows(rows: str) -> Message:
    return message("d", rows.encode(), f"CopyData({rows!r})")


SYNC = message("S", b"", "Sync")
FLUSH = message("H", b"", "Flush")
COPY_DONE = message("c", b"", "CopyDone")


@dataclass(frozen=True)
class Turn:
    """What a client says at once. It listens until an answer whose tag is among `ends` has come so many `times`."""

    messages: tuple[Message, ...]
    ends: str = "Z"
    times: int = 1

    def __str__(self) -> str:
        return " ".join(message.text for message in self.messages)

    def __add__(self, other: Turn) -> Turn:
        """Both at once, without listening in between."""
        return Turn(self.messages + other.messages, self.ends, self.times + other.times)


def turn(*messages: Message, ends: str = "Z", times: int = 1) -> Turn:
    return Turn(messages, ends, times)


def texts(body: bytes) -> list[str]:
    return [part.decode(errors="replace") for part in body.split(b"\0")[:-1]]


class Client:
    """One connection. `types`: names of the database's own types, whose numbers differ."""

    def __init__(self, conninfo: str, types: dict[int, str]):
        self.login = pq.PGconn.connect(conninfo.encode())
        if self.login.status != pq.ConnStatus.OK:
            raise Lost(self.login.error_message.decode(errors="replace"))
        self.types = types
        self.told = {one: (self.login.parameter_status(one.encode()) or b"").decode() for one in TOLD}
        self.socket = socket.socket(fileno=os.dup(self.login.socket))
        self.socket.settimeout(ANSWER_S)
        self.input = b""
        self.state = "I"

    def close(self) -> None:
        self.socket.close()
        self.login.finish()

    def say(self, turn: Turn) -> list[Answer]:
        """All that is answered."""
        try:
            self.socket.sendall(b"".join(message.data for message in turn.messages))
            return self.listen(turn)
        except (TimeoutError, ConnectionError) as error:
            raise Lost(f"{type(error).__name__}: {error}") from None

    def listen(self, turn: Turn) -> list[Answer]:
        answers, left = [], turn.times
        while left > 0:
            tag, body = self.next()
            answer = self.compared(tag, body)
            if answer is not None:
                answers.append(answer)
            left -= tag in turn.ends
        self.state = str(answers[-1][1]) if tag == "Z" else "open"
        return answers

    def next(self) -> tuple[str, bytes]:
        while len(self.input) < 5 or len(self.input) < (size := struct.unpack_from("!I", self.input, 1)[0] + 1):
            piece = self.socket.recv(1 << 16)
            if not piece:
                raise ConnectionError("the server has closed the connection")
            self.input += piece
        said, self.input = self.input[:size], self.input[size:]
        return chr(said[0]), said[5:]

    def compared(self, tag: str, body: bytes) -> Answer | None:
        """An answer without what may differ; none of a setting, which is only remembered."""
        match tag:
            case "S":
                setting, value = texts(body)
                if setting in TOLD:
                    self.told[setting] = value
                return None
            # The proxy sends this only if the compute takes more than a second to start.
            case "N" if b"Mthe database is starting" in body.split(b"\0"):
                return None
            case "E" | "N":
                fields = [field for field in body.split(b"\0") if field[:1] and field[:1] in COMPARED]
                return (tag, *(field.decode(errors="replace") for field in fields))
            case "A":
                return (tag, *texts(body[4:]))
            case "T":
                return (tag, *self.columns(body))
            case "t":
                return (tag, *(self.type(oid) for oid in struct.unpack(f"!{(len(body) - 2) // 4}I", body[2:])))
            case "Z":
                return (tag, body.decode())
            case _:
                return (tag, body)

    def type(self, oid: int) -> int | str:
        return oid if oid < FIRST_OWN_OID else self.types.get(oid, "a type")

    def columns(self, body: bytes) -> list[Answer]:
        """Tables have other numbers."""
        found: list[Answer] = []
        at = 2
        while at < len(body):
            end = body.index(b"\0", at)
            table, column, oid, size, modifier, form = struct.unpack_from("!IhIhih", body, end + 1)
            found.append(
                (body[at:end].decode(errors="replace"), table > 0, column, self.type(oid), size, modifier, form)
            )
            at = end + 19
        return found
