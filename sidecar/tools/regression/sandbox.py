"""The directory and the environment in which a test's agent runs."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from bridge.calls.services.apis import MODELS
from sidecar.base.config.workspace import CONTEXT
from sidecar.base.errors import ConfigError
from sidecar.base.records import Json
from sidecar.base.util.users import User
from sidecar.tools.regression.namespace import Mount

COPIED_BYTES_MAX, COPIED_PATHS_MAX = 1 << 30, 100_000
NO_KEY = "no-key-in-a-dhp-sidecar-test"

_LEFT_OUT = (".git", "__pycache__", ".mypy_cache", ".ruff_cache", ".pytest_cache")
_KEYS_BY_API = {
    "openai": ("OPENAI_API_KEY",), "anthropic": ("ANTHROPIC_API_KEY",),
    "gemini": ("GEMINI_API_KEY", "GOOGLE_API_KEY", "GOOGLE_GENERATIVE_AI_API_KEY"),
}  # fmt: skip
_KEYS_BY_HOST = {
    "azure.com": ("AZURE_OPENAI_API_KEY", "AZURE_API_KEY"), "x.ai": ("XAI_API_KEY",),
    "amazonaws.com": ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), "cohere.com": ("CO_API_KEY",),
}  # fmt: skip


def stand_in_keys(intents: Iterable[Json]) -> dict[str, str]:
    """Returns the variables without which the clients of a task's providers do not start.

    Other providers get none, because an agent may choose its provider by the keys that it finds.
    """
    names: list[str] = []
    for intent in (each for each in intents if each.get("api") in MODELS):
        domain = ".".join(intent["target"].partition(":")[0].split(".")[-2:])
        names += _KEYS_BY_API.get(intent["api"].partition("_")[0], ())
        names += _KEYS_BY_HOST.get(domain, ())
        if re.fullmatch(r"[a-z]+(\.[a-z]+)?", domain):
            names.append(f"{domain.partition('.')[0].upper()}_API_KEY")
    return dict.fromkeys(names, NO_KEY)


class Sandbox:
    """A temporary copy of the working directory, and the place of the workspace.

    Args:
        root: an empty directory.
        command, env: the agent's command line and environment.
        workspace: the ``--workspace`` that was given, or "".
        may_mount: the copies can be mounted over the real directories, so that all paths stay as they are.
        place: the ``path`` of the exported task's workspace and the ``cwd`` of its sidecar, if it had one.

    Attributes:
        cwd, command, env: with which to start the agent.
        workspace: the temporary workspace, or "".
        mounts: what must be mounted before the agent starts.
        renamed: the exported task's directories, by the temporary ones.
        copies: the real directories, by their copies.

    Raises:
        ConfigError: the agent would use its real workspace, or the working directory is too large.
    """

    def __init__(
        self, root: Path, command: Sequence[str], env: Mapping[str, str], workspace: str, place: Mapping[str, str],
        *, may_mount: bool = False,
    ) -> None:  # fmt: skip
        here, self._copied, self.workspace = Path.cwd(), root / "work", ""
        self._may_mount, self.mounts = may_mount and not root.is_relative_to(here), list[Mount]()
        self.cwd = here if self._may_mount else self._copied
        self.renamed = {str(self.cwd): place.get("cwd") or str(here)}
        self.command = [os.path.abspath(each) if _leads_outside(each) else each for each in command]  # noqa: PTH100
        self.env = {**env, "PWD": str(self.cwd)}
        self.copies = {self._copied: here}
        self._root, self._paths, self._bytes = root, 0, 0
        self._lists_newest_first = _lists_newest_first(root)
        self._copy(here, self._copied, root)
        hoisted = next(filter(_has_packages, (each / "node_modules" for each in here.parents)), None)
        if hoisted and not self._may_mount:  # a monorepo keeps its members' packages above them
            (root / "node_modules").symlink_to(hoisted)
        self.mounts += [Mount(self._copied, here)] if self._may_mount else []
        if place or workspace:
            self._move_workspace(root, here, workspace, place)
        for at, each in enumerate(self.command[1:], 1):  # a script may find its files beside itself
            if each.startswith(f"{here}/") and os.path.lexists(self._copied / Path(each).relative_to(here)):
                self.command[at] = str(self.cwd / Path(each).relative_to(here))

    @property
    def exposed(self) -> list[str]:
        """The exported task's directories that exist here, and that no copy hides."""
        hidden = [each.target for each in self.mounts]
        found = (Path(each) for each in self.renamed.values())
        return [str(each) for each in found if each.exists() and not any(map(each.is_relative_to, hidden))]

    def remove(self, directories: Iterable[Path]) -> None:
        """Removes the copies of those directories that are below the working directory."""
        for path in (path for path in directories if self.copies[self._copied] in path.parents):
            copy = (self._copied / path.relative_to(self.copies[self._copied])).resolve()
            if self._copied in copy.parents:  # a link may lead to the user's files
                shutil.rmtree(copy, ignore_errors=True)

    def give(self, user: User) -> None:
        """Makes the agent's user the owner of the copies."""
        if user.is_other:
            for directory, directories, files in os.walk(self._root):
                for name in (*directories, *files):
                    user.give(Path(directory, name))
            self._root.chmod(0o711)

    def _move_workspace(self, root: Path, here: Path, configured: str, place: Mapping[str, str]) -> None:
        fixed, mark, rest = (os.path.abspath(configured) if configured else place["path"]).partition(CONTEXT)  # noqa: PTH100
        parent, name = os.path.split(fixed) if mark else (fixed, "")
        old, base = Path(parent), here if configured else Path(place["cwd"])
        is_inside = old.is_relative_to(base)
        new = made = self._copied / old.relative_to(base) if is_inside else root / "workspace"
        is_hidden = self._may_mount and old.is_dir() and not (here.is_relative_to(old) or root.is_relative_to(old))
        if is_inside:
            new = self.cwd / old.relative_to(base)
        elif is_hidden:
            new = old
            self.mounts.append(Mount(made, old))
        real = {old, here / old.relative_to(base)} if is_inside else {old}
        named = re.compile(rf"(?<![\w./-])(?:{'|'.join(re.escape(str(each)) for each in real)})(?![\w.-])")
        before = self.command, self.env
        self.command = [self.command[0], *(named.sub(lambda _: str(new), each) for each in self.command[1:])]
        self.env = {
            key: value if key in ("PATH", "PWD", "OLDPWD", "HOME") else named.sub(lambda _: str(new), value)
            for key, value in self.env.items()
        }
        if not (is_inside or is_hidden) and before == (self.command, self.env):
            raise ConfigError(
                f"the agent would use its real workspace {old}, which neither its command nor a variable names",
                "pass it that path in an argument or a variable, or give the path that it uses as --workspace",
            )
        if made.resolve() != made:
            raise ConfigError(f"the workspace {old} leads through a link", "give its real path as --workspace")
        made.mkdir(parents=True, exist_ok=True)
        self.copies |= {} if is_inside else {made: old}
        self.workspace = str(new / (name + mark + rest))
        recorded = place.get("path", str(old)).partition(CONTEXT)
        self.renamed[str(new)] = os.path.dirname(recorded[0]) if recorded[1] else recorded[0]  # noqa: PTH120

    def _copy(self, source: Path, target: Path, root: Path) -> None:
        """Copies a directory. Installed packages are linked, and what cannot be read is left out."""
        target.mkdir()
        paths = [*source.iterdir()] if os.access(source, os.R_OK | os.X_OK) else []
        for path in reversed(paths) if self._lists_newest_first else paths:  # a prompt may show their order
            self._paths += 1
            if self._paths > COPIED_PATHS_MAX or self._bytes > COPIED_BYTES_MAX:
                hint = "run the test from the agent's own directory"
                raise ConfigError(f"the working directory {Path.cwd()} is too large to be copied for a test", hint)
            with suppress(OSError):
                if path.name in _LEFT_OUT or path == root:
                    continue
                if path.is_symlink() and path.resolve().is_relative_to(Path.cwd()):
                    (target / path.name).symlink_to(self.cwd / path.resolve().relative_to(Path.cwd()))
                elif self._may_mount and _has_packages(path) and not path.is_symlink():
                    (target / path.name).mkdir()
                    self.mounts.append(Mount(path, target / path.name, is_read_only=True))
                elif path.is_symlink() or _has_packages(path):
                    (target / path.name).symlink_to(path.resolve())
                elif path.is_dir():
                    self._copy(path, target / path.name, root)
                elif path.is_file():
                    self._bytes += path.stat().st_size
                    shutil.copy2(path, target / path.name)


def _lists_newest_first(directory: Path) -> bool:
    """Returns whether a file system lists a directory in the reverse order of creation, as tmpfs does."""
    with tempfile.TemporaryDirectory(dir=directory) as probe:
        made = [Path(probe, name) for name in "dbfahcge"]
        for each in made:
            each.touch()
        return [*Path(probe).iterdir()] == made[::-1]


def _has_packages(path: Path) -> bool:
    return (path.name == "node_modules" and path.is_dir()) or (path / "pyvenv.cfg").is_file()


def _leads_outside(argument: str) -> bool:
    return argument.startswith("../") and os.path.lexists(argument)
