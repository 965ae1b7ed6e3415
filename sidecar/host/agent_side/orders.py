"""The frames that a sidecar sends to its keeper. Each is sent as its type's name and its fields."""

from __future__ import annotations

from typing import Any, NamedTuple


class Start(NamedTuple):
    """Starts the agent. The keeper answers with its ``pid`` and later its ``status``, or with an ``error``.

    Attributes:
        user: the options of ``subprocess`` that select the agent's user.
        mark: is put into the environment of the agent's processes.
        state: the directory for the state of workspaces, or "".
    """

    command: list[str]
    env: dict[str, str]
    user: dict[str, Any]
    mark: str
    state: str


class Call(NamedTuple):
    """Calls a pickled function. The answer has the same ``number``."""

    number: int
    work: bytes


class Sockets(NamedTuple):
    """Is followed by a byte with a descriptor, on which an attached keeper runs ``network.send_sockets``."""


class Verdict(NamedTuple):
    """Tells an attached keeper whether its command is an agent."""

    is_agent: bool


class Memo(NamedTuple):
    """State that an attached keeper holds for the next sidecar; see ``launch.process.Attachment``."""

    memo: object
    restorer: int
    role: str
    has_served: bool


class Terminate(NamedTuple):
    """Tells an attached keeper to send SIGTERM to its command."""


class Exit(NamedTuple):
    """Tells an attached keeper to print ``text`` and exit with ``status``."""

    status: int
    text: str = ""


Order = Start | Call | Sockets | Verdict | Memo | Terminate | Exit
