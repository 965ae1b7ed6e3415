"""The options for the directory that is part of each task, and the checks of its path."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bridge.workspace.contexts import is_name
from bridge.workspace.tree import Exclusions
from sidecar.base.config.options import option
from sidecar.base.errors import ConfigError

CONTEXT = "{context}"
OWN_DIRECTORY = "give the agent a directory of its own"

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class WorkspaceOptions:
    """Options for saving and restoring the agent's files."""

    directory: str = option(
        "",
        "directory whose files are saved with each task and restored for a re-run; {context} in its path gives "
        "each conversation its own", flag="--workspace", alias="workspace", shown="none"
    )
    exclude: str = option(
        "node_modules,.venv,__pycache__,.pytest_cache,.mypy_cache,.ruff_cache,.env,.env.local,.env.*.local",
        "names that are neither saved nor restored, with * and ?; one with a slash is a path from the workspace",
        flag="--workspace-exclude", shape="list", shown="caches and .env"
    )
    bytes_max: int = option(
        256 << 20,
        "largest workspace, and most bytes of snapshots in one task; a task beyond it goes on unprotected",
        unit="bytes", at_least=1024, less="more tasks need a review after a crash", more="larger journals"
    )
    wait_s: float = option(
        60, "how long a restore waits for a lost run's processes to end before it asks for a review", unit="s",
        less="a build that outlives its agent causes a review", more="a stuck process is reported later"
    )
    state_directory: str = option(
        "", "directory for the files that a restore displaces, and for a note of each workspace's last use",
        shown="$XDG_STATE_HOME/dhp-sidecar/workspaces"
    )

    # fmt: on

    @property
    def per_context(self) -> bool:
        """Whether each conversation has its own directory."""
        return CONTEXT in self.directory

    @property
    def top(self) -> Path:
        """The directory, or the one above all conversations' directories."""
        fixed, mark, _ = self.directory.partition(CONTEXT)
        return Path(os.path.split(fixed)[0] if mark else fixed).resolve()

    @property
    def exclusions(self) -> Exclusions:
        """The paths that are left alone."""
        return Exclusions([each for each in self.exclude.split(",") if each])

    @property
    def state_path(self) -> Path:
        """The state directory, without links."""
        return Path(self.state_directory).resolve()

    @property
    def place(self) -> dict[str, str]:
        """The option's ``path``, and the ``cwd`` in which this process has been started."""
        with suppress(OSError):
            return {"path": os.path.abspath(self.directory), "cwd": os.getcwd()}  # noqa: PTH100, PTH109 - keeps links
        return {}

    def name_for(self, context: str) -> str:
        """Returns a name that two conversations share if they share their directory."""
        return self.directory.replace(CONTEXT, context)

    def relative(self, path: str, current: str = "") -> str:
        """Returns a path without links from its conversation's directory, or else from the agent's current one.

        A path outside stays as it is. Another host, or a test, may have those directories elsewhere.
        """
        above, mark, rest = (self.directory or current).partition(CONTEXT)
        above, name = os.path.split(above) if mark else (above, "")
        pattern = re.escape(str(Path(above).resolve() / (name + mark + rest))).replace(re.escape(CONTEXT), "[^/]+")
        found = re.fullmatch(f"{pattern}(?:/(.*))?", path, re.DOTALL)
        return path if found is None else found[1] or "."

    def path_for(self, context: str, kept_out: Mapping[str, Path], *, follows_links: bool = True) -> Path:
        """Returns a conversation's directory, without links.

        Args:
            context: the id by which the agent knows the conversation.
            kept_out: the files and directories that a workspace must not hold, by their descriptions.
            follows_links: the option's own path may have links. An attached agent could make one.

        Raises:
            ConfigError: the id is no plain name, or the directory must not be a workspace.
        """
        fixed, mark, rest = self.directory.partition(CONTEXT)
        if mark and not is_name(context):
            raise ConfigError("the contextId cannot name a directory", "use letters, digits, - and _")
        above, name = os.path.split(fixed) if mark else (fixed, "")
        top = Path(above).resolve() if follows_links else Path(os.path.abspath(above))  # noqa: PTH100
        path = top / (name + mark + rest).replace(CONTEXT, context)
        if path.resolve() != path:
            raise ConfigError(f"the workspace {path} leads through a link or ..", OWN_DIRECTORY)
        if path == path.parent:
            raise ConfigError("the workspace cannot be /", OWN_DIRECTORY)
        home = {"the home directory": Path(os.path.expanduser("~"))}  # noqa: PTH111 - does not raise
        for what, other in {**home, **kept_out, "workspace.state_directory": self.state_path}.items():
            if other.resolve().is_relative_to(path):
                raise ConfigError(f"the workspace {path} is or contains {what}", OWN_DIRECTORY)
        if path.is_relative_to(self.state_path):
            raise ConfigError(f"the workspace {path} is inside workspace.state_directory", OWN_DIRECTORY)
        if os.path.exists(path) and not os.path.isdir(path):  # noqa: PTH110, PTH112 - they do not raise
            raise ConfigError(f"the workspace {path} is not a directory", OWN_DIRECTORY)
        if mark and _has_other_spelling(path, top):
            raise ConfigError(f"the file system takes {path} for another conversation's", "use another contextId")
        return path


def _has_other_spelling(path: Path, above: Path) -> bool:
    """Returns whether a file system that ignores case has a part of a path below ``above`` under another name."""
    for each in (path, *path.parents)[: len(path.parts) - len(above.parts)]:
        with suppress(OSError):
            other = each.with_name(each.name.swapcase())
            if other != each and other.samefile(each) and each not in each.parent.iterdir():
                return True
    return False
