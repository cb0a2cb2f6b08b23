"""Receivers of notifications on loopback addresses: an HTTP server, and the SMTP server aiosmtpd."""

from __future__ import annotations

import asyncio
import json
import secrets
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from standardwebhooks import Webhook

from harness.cluster import free_port

SMTP_USER, SMTP_PASSWORD = "mailer", "smtp-password-5f1c"


@dataclass
class Request:
    method: str
    headers: dict[str, str]
    body: bytes
    status: int


class HttpReceiver:
    """Each instance has a secret path. It responds with `status`, and redirects to `location`.

    `refuse` can return another status for a body, and `retry_after` is the value of that header.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.token, self.secret, self.status, self.location = secrets.token_hex(12), "", 200, ""
        self.requests: list[Request] = []
        self.refuse: Callable[[bytes], int | None] = lambda _: None
        self.retry_after = ""
        self.response = f"/{self.token}"  # many error pages repeat the path
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                status = (receiver.refuse(body) or receiver.status) if self.path == f"/{receiver.token}" else 404
                headers = {name.lower(): value for name, value in self.headers.items()}
                receiver.requests.append(Request(self.command, headers, body, status))
                self.send_response(status)
                self.send_header("location", receiver.location)
                if receiver.retry_after:
                    self.send_header("retry-after", receiver.retry_after)
                self.end_headers()
                self.wfile.write(receiver.response.encode())

            do_POST = do_GET

            def log_message(self, *_: Any) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server.server_port}/{self.token}"
        threading.Thread(target=self.server.serve_forever, args=(0.1,), daemon=True).start()

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()

    def accepted(self) -> list[Request]:
        return [request for request in self.requests if request.status == 200]

    def messages(self) -> list[dict[str, Any]]:
        """The accepted webhooks. The reference library of Standard Webhooks verifies their signatures."""
        return [Webhook(self.secret).verify(request.body, request.headers) for request in self.accepted()]

    def findings(self, check: str, subject: str = "") -> list[dict[str, Any]]:
        found = [one for message in self.messages() for one in message["data"]["findings"]]
        return [one for one in found if one["check"] == check and one["subject"].startswith(subject)]

    def states(self, check: str, subject: str = "") -> list[str]:
        return [finding["state"] for finding in self.findings(check, subject)]

    def chat_texts(self) -> list[str]:
        return [json.loads(request.body)["text"] for request in self.accepted()]


class SmtpReceiver:
    """With TLS, it accepts mail only from `SMTP_USER`."""

    def __init__(self, mode: str, tls: ssl.SSLContext) -> None:
        self.mode, self.port = mode, free_port()
        self.mails: list[EmailMessage] = []
        self.recipients: list[list[str]] = []
        # The replies for addresses that it refuses.
        self.refused: dict[str, str] = {}
        # While this is false, it queues a message but does not confirm that.
        self.confirms = True
        options: dict[str, dict[str, Any]] = {
            "off": {},
            "starttls": {"tls_context": tls, "require_starttls": True},
            "implicit": {"ssl_context": tls, "auth_require_tls": False},
        }
        self.controller = Controller(
            self, "127.0.0.1", self.port, ready_timeout=60, authenticator=self.authenticate, **options[mode]
        )
        self.controller.start()

    def authenticate(self, _server: Any, _session: Any, _envelope: Any, _mechanism: str, given: Any) -> AuthResult:
        return AuthResult(success=tuple(given) == (SMTP_USER.encode(), SMTP_PASSWORD.encode()), handled=False)

    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:  # noqa: N802
        if refusal := self.refused.get(address):
            return refusal
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: Any, session: Any, envelope: Any) -> str:  # noqa: N802
        if self.mode != "off" and not session.authenticated:
            return "530 Authentication required"
        self.recipients.append(envelope.rcpt_tos)
        self.mails.append(message_from_bytes(envelope.content, policy=policy.default))  # type: ignore[arg-type]
        while not self.confirms:
            await asyncio.sleep(0.1)
        return "250 OK"

    def close(self) -> None:
        self.controller.stop()

    def options(self) -> list[str]:
        """For `ogel notify add`, which also needs the password unless the mode is "off"."""
        server = ["--smtp", f"127.0.0.1:{self.port}", "--from", "ogel@example.com"]
        return (
            server
            + ["--smtp-tls", self.mode] * (self.mode != "starttls")
            + ["--smtp-user", SMTP_USER] * (self.mode != "off")
        )

    def count(self, text: str, recipient: str = "") -> int:
        mails = (
            mail for mail, to in zip(self.mails, self.recipients, strict=False) if not recipient or recipient in to
        )
        return sum(mail.get_content().count(text) for mail in mails)


class Receivers:
    """Starts receivers with a self-signed certificate, which a client trusts through `SSL_CERT_FILE`."""

    def __init__(self, directory: Path) -> None:
        key, self.certificate = directory / "receiver.key", directory / "receiver.pem"
        request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"]
        request += ["-subj", "/CN=receiver", "-addext", "subjectAltName=IP:127.0.0.1"]
        request += ["-addext", "basicConstraints=CA:FALSE", "-keyout", str(key), "-out", str(self.certificate)]
        subprocess.run(["openssl", *request], check=True, capture_output=True)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(self.certificate, key)
        self.started: list[HttpReceiver | SmtpReceiver] = []

    def http(self, tls: bool = False) -> HttpReceiver:
        self.started.append(receiver := HttpReceiver(self.tls if tls else None))
        return receiver

    def smtp(self, mode: str = "starttls") -> SmtpReceiver:
        self.started.append(receiver := SmtpReceiver(mode, self.tls))
        return receiver

    def webhook(self, cluster: Any, *options: str, tls: bool = False) -> HttpReceiver:
        """A receiver that is a destination of a `Cluster` or of `Servers`."""
        receiver = self.http(tls)
        receiver.secret = cluster.ogel("notify", "add", receiver.url, *options)["signing_secret"]
        return receiver


@contextmanager
def start_receivers(directory: Path) -> Iterator[Receivers]:
    receivers = Receivers(directory)
    try:
        yield receivers
    finally:
        for receiver in receivers.started:
            receiver.close()
