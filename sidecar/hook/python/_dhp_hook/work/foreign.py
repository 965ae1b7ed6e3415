"""Tells another user's request from a task's work; see ``sidecar/recorder/proxy/admission/foreign.py``.

That covers what the request awaits, or hands directly to a thread. A loop or a timer that it has started may go on
to work for a task, and so counts as code without a run.
"""

from __future__ import annotations

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy, Mapping

if TYPE_CHECKING:
    from .. import proxy
    from ..uses import reports
else:
    proxy = Lazy("proxy")
    reports = Lazy("uses.reports")

_PATHS_MAX = 256
_SIDECAR = "sidecar"
_a2a_paths: set[str] = set()
"""The paths at which the sidecar has sent messages. A client of A2A 0.3 names no version."""
_last_tokens: dict[int, tuple[object, str]] = {}
"""By the id of a client's address: that object, and the token of its last foreign request.

Most servers keep one such object for each connection. An equal address is not enough, because ports are reused.
"""
marks_probes: list[bool] = []
"""Filled by an adapter that must know the requests with ``is_probe``. Otherwise those are not followed."""


class Request:
    """An incoming request that may be foreign. The sidecar is asked only if it makes a call.

    Attributes:
        peer: the client's ``HOST:PORT``, or "" while that is not known.
        address: the object in which the server has given that.
        is_probe: it asks for the card, polls, or is one of A2A without a run. It is foreign only if it is
            the sidecar's own look at a task, whose peer is ``_SIDECAR``.
    """

    def __init__(
        self, target: str, peer: str, sender: str, address: object = None, *, is_probe: bool = False
    ) -> None:
        self.peer, self._target, self._sender, self.address = peer, target, sender, address
        self.is_open, self._is_lent, self.is_probe = True, False, is_probe
        self._token: str | None = "" if is_probe and not peer else None

    def token(self) -> str:
        """Returns its token, or "" if it is not foreign. The first call blocks."""
        if self._token is None and (self.peer or self._sender):
            _, after = _last_tokens.pop(id(self.address), (None, ""))
            self._token = self._ask("peer", self.peer, target=self._target[:1000], after=after).get("token", "")
            if self._token and self.address:
                reports.remember(_last_tokens, id(self.address), (self.address, self._token))
        return self._token or ""

    def lend(self, env: Mapping[str, str]) -> dict[str, str]:
        """Returns a child's variables, with which its calls are foreign until this request ends."""
        if not self._is_lent:
            self._ask("lent", self.token())
        self._is_lent, ours = True, proxy.URL.partition("@")[0]
        theirs = ours.replace("//agent:", f"//{self._token}:")
        return {
            name: text.replace(ours, theirs) for name, text in env.items() if type(text) is str and ours in text
        }

    def close(self, *_: object) -> None:
        """Notes that the handler has ended."""
        self.is_open = False
        if self._is_lent and self._token:
            self._is_lent = False
            self._ask("ended", self._token)

    def _ask(self, name: str, text: str, **more: str) -> dict[str, Any]:
        try:
            return reports.send("foreign", name, text, self._sender, **more)
        except OSError:
            return {}


def request_of(header: Function, target: str, peer: Any) -> Request | None:
    """Returns an incoming request, unless it is a run's or one of A2A.

    Args:
        header: returns a header by its name in lower case.
        target: its path, and perhaps its query.
        peer: the client's host and port, if the server knows them.
    """
    token, path = header("dhp-run") or "", target.partition("?")[0].rstrip("/")
    if token and header("a2a-version") and len(_a2a_paths) < _PATHS_MAX:
        _a2a_paths.add(path)
    is_a2a = header("a2a-version") or path in _a2a_paths
    if header("dhp-poll") and not token and not runs.IS_COMMAND:  # middleware may check or log the caller
        return Request(target, _SIDECAR, "", is_probe=True)
    if marks_probes and (header("dhp-poll") or (not token and (is_a2a or "/.well-known/agent" in path))):
        return Request(target, "", "", is_probe=True)
    if runs.IS_COMMAND or is_a2a or (token and not runs.is_foreign(token)):
        return None
    if type(peer) in (tuple, list) and len(peer) > 1 and peer[1]:
        return Request(target, f"{peer[0]}:{peer[1]}", token, peer)
    return Request(target, "", token)
