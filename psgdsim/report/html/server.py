"""A small read-only web server for one user, with a secret token in the URL."""

from __future__ import annotations

import hashlib
import html
import ipaddress
import os
import secrets
import socket
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import Final
from urllib.parse import parse_qs, unquote_to_bytes, urlsplit

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.report.html import scripts
from psgdsim.report.html.dashboard import DashboardPages
from psgdsim.report.html.page import html_document, plotly_source

_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'unsafe-inline'; connect-src 'self'; "
    "img-src data: blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


def exposure_warning(address: str) -> str | None:
    """Return a warning if other machines can reach a server that is bound to an IP address."""
    if ipaddress.ip_address(address).is_loopback:
        return None
    return (
        f"--host: the connection to {address} is not encrypted, so anyone who can read the traffic sees the token; "
        "prefer an ssh tunnel to 127.0.0.1"
    )


class DashboardServer(ThreadingTCPServer):
    """Serves the dashboard of a folder to any client that has the token; port 0 selects a free port.

    Raises:
        PsgdsimError: the address cannot be bound, or plotly is not installed.
    """

    daemon_threads, allow_reuse_address = True, True

    def __init__(self, folder: Path, host: str = "127.0.0.1", port: int = 0) -> None:
        plotly_source()
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with explain_os_error(f"cannot listen at {host}, port {port}"):
            super().__init__((host, port), _DashboardHandler)
        self.host, self.port, self.token = host, self.server_address[1], secrets.token_urlsafe(24)
        self._dashboard = DashboardPages(folder)

    @property
    def address(self) -> str:
        """The URL to open in a browser."""
        host = socket.gethostname() if self.host in {"0.0.0.0", "::"} else self.host  # noqa: S104 - as the user chose
        host = f"[{host}]" if ":" in host else host
        return f"http://{host}:{self.port}/?token={self.token}"

    @property
    def cookie(self) -> str:
        """The session cookie. Its name includes the port, because browsers send cookies to all ports of a host."""
        return f"psgdsim-{self.port}={self.token}"

    def content(self, path: str, query: str = "") -> tuple[str, str] | None:
        """Return the content type and text at a path, or None if there is nothing."""
        if path == "/plotly.js":
            return "text/javascript", plotly_source()
        if path == "/page.js":
            return "text/javascript", scripts.REFRESH_JS + scripts.RUN_LIST_JS + scripts.DRAW_JS
        page = self._dashboard.page(path, parse_qs(query, errors="surrogateescape"))
        return None if page is None else ("text/html", page)


class _DashboardHandler(BaseHTTPRequestHandler):
    server: DashboardServer
    server_version, sys_version = "psgdsim", ""
    timeout = 30

    def do_GET(self) -> None:
        place = urlsplit(self.path)
        token = parse_qs(place.query).get("token", [""])[0]
        cookies = [cookie.strip() for cookie in self.headers.get("Cookie", "").split(";")]
        if not self._has_valid_host():
            self._send_text(HTTPStatus.FORBIDDEN, "This dashboard has another address.")
        elif _matches_secret(token, self.server.token):
            # Not a redirect: a browser that comes from another site would not send the cookie along with it.
            self._respond(HTTPStatus.OK, "text/html", "<meta http-equiv='refresh' content='0;url=/'>", sets_cookie=True)
        elif not any(_matches_secret(cookie, self.server.cookie) for cookie in cookies):
            self._send_text(
                HTTPStatus.FORBIDDEN, "Open the whole address that `psgdsim dashboard` printed, with its token."
            )
        else:
            self._serve_path(os.fsdecode(unquote_to_bytes(place.path)), place.query)

    def _serve_path(self, path: str, query: str) -> None:
        try:
            content = self.server.content(path, query)
        except (PsgdsimError, OSError, ValueError, LookupError) as error:  # files may change while being read
            self._send_text(HTTPStatus.INTERNAL_SERVER_ERROR, f"This page cannot be shown: {error}")
            return
        if content is None:
            self._send_text(HTTPStatus.NOT_FOUND, "There is no such run.")
        else:
            self._respond(HTTPStatus.OK, *content)

    def _has_valid_host(self) -> bool:
        """Whether the Host header names this host, not another site resolving to this host (DNS rebinding)."""
        name = ""
        with suppress(ValueError):
            name = urlsplit(f"//{self.headers.get('Host', '')}").hostname or ""
            return bool(ipaddress.ip_address(name))
        return name in {"localhost", self.server.host, socket.gethostname()}

    def _send_text(self, status: HTTPStatus, text: str) -> None:
        body = [f"<p>{html.escape(text)}</p>", "<p><a href='/'>All runs</a></p>"]
        again = "<meta http-equiv='refresh' content='5'>" if status == HTTPStatus.INTERNAL_SERVER_ERROR else ""
        self._respond(status, "text/html", html_document("psgdsim", body, again))

    def _respond(self, status: HTTPStatus, kind: str, text: str, *, sets_cookie: bool = False) -> None:
        content = text.encode("utf-8", "replace")
        tag = f'"{hashlib.sha256(content).hexdigest()}"'
        is_cached = status == HTTPStatus.OK and self.headers.get("If-None-Match") == tag
        self.send_response(HTTPStatus.NOT_MODIFIED if is_cached else status)
        cookie = {"Set-Cookie": f"{self.server.cookie}; HttpOnly; SameSite=Strict; Path=/"} if sets_cookie else {}
        headers = {"Content-Type": f"{kind}; charset=utf-8", "Content-Length": str(len(content)), "ETag": tag}
        for name, value in {**_HEADERS, **cookie, **({} if is_cached else headers)}.items():
            self.send_header(name, value)
        with suppress(ConnectionError):  # the browser has gone
            self.end_headers()
            self.wfile.write(b"" if is_cached else content)

    def log_message(self, *_: object) -> None:
        """Suppress request logs, so that the URL stays visible in the terminal."""


def _matches_secret(candidate: str, secret: str) -> bool:
    return secrets.compare_digest(candidate.encode("utf-8", "replace"), secret.encode())
