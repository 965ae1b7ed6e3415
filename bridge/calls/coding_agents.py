"""The coding agents that are known by name, and the files that programs keep for themselves.

Such a program is part of the agent, and no command. Of the programs that it starts, only those that its model
has ordered are recorded: the others are its housekeeping, which differs from one process to the next.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple


class CodingAgent(NamedTuple):
    """One published agent.

    Attributes:
        programs: the names of its executables or scripts.
        package: a part of the path of a script that has a common name, such as ``cli.js``.
    """

    programs: Sequence[str]
    package: str = ""


AGENTS: Final = (
    CodingAgent(["claude"], "@anthropic-ai/claude-"),
    CodingAgent(["codex", "codex.js"], "@openai/codex"),
    CodingAgent(["gemini", "a2a-server.mjs", "gemini-cli-a2a-server"], "@google/gemini-cli"),
    CodingAgent(["opencode", ".opencode"], "opencode-ai/"),
)

UNNOTICED: Final = (
    r"/dev/(?:null|zero|full|u?random|tty|ptmx|pts/\d+|std(?:in|out|err)|log)|/proc/\d+/.*"
    r"|(?:/var)?/run/(?:nscd|systemd/(?:resolve|userdb|journal))/.*"
    r"|.*/(?:__pycache__|\.\w+_cache|pytest-of-[^/]+|node-compile-cache|\.npm/_logs)(?:/.*)?"
)
"""The paths whose use changes nothing that a later command needs: devices, name lookups, logs and pure caches."""
CACHES: Final = r".*/(?:\.cache|\.npm|Library/Caches|\.cargo/registry|go/pkg/mod|\.m2/repository)(?:/.*)?"
"""A command may write to these again without harm. A later one may need what it has put there."""

_KILLING_SIGNALS: Final = (1, 2, 9, 15)
"""SIGHUP, SIGINT, SIGKILL and SIGTERM."""
_INTERPRETERS: Final = ("node", "bun", "deno", "python", "npx", "uvx")


def is_coding_agent(arguments: Sequence[str]) -> bool:
    """Returns whether a command line starts one of ``AGENTS``."""
    paths = arguments[:1]
    if paths and name_of(paths[0]).startswith(_INTERPRETERS):
        paths = [each for each in arguments[1:] if not each.startswith("-")][:1]
    return any(
        name_of(path) in agent.programs or (agent.package and agent.package in path)
        for agent in AGENTS
        for path in paths
    )


def killing_signal(status: int) -> int:
    """Returns the signal by which a process was ended, or 0. A crash does not count: it would happen again.

    Args:
        status: a negated signal, or an exit status. A wrapper or a handler exits with 128 and the signal's number.
    """
    number = -status if status < 0 else status - 128
    return number if number in _KILLING_SIGNALS else 0


def name_of(path: str) -> str:
    """Returns a program's name without its directory."""
    return path.rpartition("/")[2]
