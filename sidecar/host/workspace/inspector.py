"""Asks the agent's side about the processes and the git repositories of one directory."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, TypeVar

from bridge.workspace.tree import Tree
from sidecar.base.errors import WorkspaceError
from sidecar.host.agent_side import repository, writers
from sidecar.host.agent_side.client import AgentSideClient, KeeperLost

Result = TypeVar("Result")


class Inspector:
    """Its methods block, so the event loop must not call them. Most are those of ``writers``."""

    def __init__(self, root: Path, side: AgentSideClient) -> None:
        self._root, self.side = root, side

    def call(self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Calls a function on the agent's side. Raises ``WorkspaceError`` if that is gone."""
        try:
            return self.side.call(function, *arguments)
        except KeeperLost:
            raise WorkspaceError(f"the agent's keeper has ended while it inspected {self._root}") from None

    def _processes(self, if_gone: Result, function: Callable[..., Result], *arguments: Any) -> Result:
        try:
            return self.side.call(function, *arguments)
        except KeeperLost:
            return if_gone

    def open_for_writing(self) -> dict[str, int]:
        """Returns the relative paths that are open for writing, each with one process's id."""
        return self._processes({}, writers.open_for_writing, self._root)

    def working_directories(self) -> set[str]:
        """Returns the relative paths of the directories in which processes work, with their parents."""
        return self._processes(set(), writers.working_directories, self._root)

    def mapped_inodes(self) -> set[int]:
        """Returns the inodes of the files that processes share with their memory."""
        return self._processes(set(), writers.mapped_inodes)

    def is_busy(self, since_s: float) -> bool:
        """Returns whether a tool may be at work. One that has died with the keeper may have left half a change."""
        return self._processes(True, writers.is_busy, self._root, since_s)

    def leftovers(self, since_s: float | None, tokens: Collection[str]) -> list[int]:
        """Returns the ids of the processes that a lost run may have left behind."""
        return self._processes([], writers.leftovers, self._root, since_s, tokens)

    def repositories(self, tree: Tree) -> dict[str, repository.Repository]:
        """Returns the checkouts whose git directories are outside the directory, by their relative paths."""
        user, root = self.side.user, self._root
        places = self.call(repository.outer_places, root, repository.linked_checkouts(tree), user)
        return {path: repository.Repository(root / path, Path(place), user) for path, place in places.items()}

    def ignored_and_tracked(self, paths: Collection[str]) -> tuple[list[str], list[str]]:
        """Returns those of some paths that git ignores, and those that it tracks."""
        return self.call(repository.ignored_and_tracked, self._root, [*paths], self.side.user)
