"""Browser sessions: the operator login, and the checks against requests that another site makes.

``ops.operators`` decides who is an operator. A session only remembers the token that was typed, so it ends when
that token is removed from the token file.
"""

from __future__ import annotations

import hmac
import secrets
import time
from hashlib import sha256
from urllib.parse import urlsplit

from starlette.requests import Request
from starlette.responses import Response

from sidecar.base.util.caches import BoundedDict
from sidecar.ops.operators import Operators
from sidecar.ops.orders import Answer
from sidecar.ops.web.deps import PREFIX

SESSION_S = 12 * 3600
SESSIONS_MAX = 1000


class Logins:
    """The sessions of one process. A visitor without a login has a cookie too, for its CSRF token."""

    def __init__(self, operators: Operators) -> None:
        self._operators, self._key = operators, secrets.token_bytes(32)
        self._sessions = BoundedDict[str, tuple[str, float]](SESSIONS_MAX)

    def refusal(self, request: Request) -> Answer | None:
        """Returns the reason why this request is not an operator's, or None."""
        token, until = self._sessions.get(self._visitor(request), ("", 0))
        return self._operators.console_refusal(request, request.method, token if time.monotonic() < until else "")

    def is_logged_in(self, request: Request) -> bool:
        """Returns whether the visitor has a session to end."""
        return self._visitor(request) in self._sessions

    def log_in(self, request: Request, token: str) -> bool:
        """Starts a session under a new cookie, and returns True, if the token is an operator's."""
        if self._operators.console_refusal(request, "GET", token) is not None:
            return False
        self.log_out(request)
        request.state.new_visitor = secrets.token_urlsafe(32)
        self._sessions[request.state.new_visitor] = token, time.monotonic() + SESSION_S
        return True

    def log_out(self, request: Request) -> None:
        """Ends the visitor's session."""
        self._sessions.pop(self._visitor(request), None)

    def csrf_token(self, request: Request) -> str:
        """Returns the token that this visitor's forms must carry."""
        return hmac.digest(self._key, self._visitor(request).encode(), sha256).hex()

    def is_genuine(self, request: Request, csrf_token: str) -> bool:
        """Returns whether a form was sent from one of the console's pages."""
        return is_same_origin(request) and hmac.compare_digest(
            csrf_token.encode(), self.csrf_token(request).encode()
        )

    def set_cookie(self, request: Request, response: Response) -> None:
        """Adds the visitor's cookie to a response, if it is new."""
        if visitor := getattr(request.state, "new_visitor", ""):
            secure = request.scope["scheme"] == "https" or request.headers.get("origin", "").startswith("https:")
            response.set_cookie(
                _cookie(request), visitor, path=PREFIX, secure=secure, httponly=True, samesite="lax"
            )

    def _visitor(self, request: Request) -> str:
        if known := getattr(request.state, "new_visitor", "") or request.cookies.get(_cookie(request)):
            return known
        visitor = request.state.new_visitor = secrets.token_urlsafe(32)
        return visitor


def is_same_origin(request: Request) -> bool:
    """Returns False if the browser says that another origin's page made the request."""
    if site := request.headers.get("sec-fetch-site"):  # unlike Origin, it holds behind a proxy that changes Host
        return site in ("same-origin", "none")
    origin = request.headers.get("origin")
    return origin is None or origin.partition("://")[2].lower() == request.headers.get("host", "").lower()


def _cookie(request: Request) -> str:
    """Returns the cookie's name. Browsers share cookies between ports, and each port is another sidecar."""
    try:
        return f"dhp_console_{urlsplit('//' + request.headers.get('host', '')).port or 0}"
    except ValueError:
        return "dhp_console_0"
