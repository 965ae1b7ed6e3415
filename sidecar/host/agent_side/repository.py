"""Reads and sets back an outer repository (see ``bridge.workspace.outer``) with the git program.

Only plumbing is used, and no hook of the repository is run. A repository can still name programs, such as filters,
so git runs as the agent's user.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Collection, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from stat import S_ISREG

from bridge.workspace.git import PINS
from bridge.workspace.ignored import by_checkout
from bridge.workspace.outer import REWIND_MESSAGE, Checkout, Since
from bridge.workspace.tree import Tree, escaped
from sidecar.base.errors import WorkspaceError
from sidecar.base.util.users import User

GIT_TIMEOUT_S = 60
_SIDECARS = ("DHP_", "PGPASSWORD")
"""These variables may hold the sidecar's secrets."""
_GIT = ("git", "--no-optional-locks", "-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=false")


def linked_checkouts(tree: Tree) -> list[str]:
    """Returns the directories in a tree whose ``.git`` is a file."""
    links = [path for path, node in tree.items() if f"/{path}".endswith("/.git") and S_ISREG(node.mode)]
    return [each[: -len("/.git")] for each in links]


def outer_places(root: Path, linked: Sequence[str], user: User) -> dict[str, str]:
    """Returns the git directories that are outside a directory, by the relative paths of their checkouts."""
    found = {path: user.call(_git_directory, root / path) for path in {"", *linked}}
    return {path: str(place) for path, place in found.items() if place and not place.is_relative_to(root)}


def ignored_and_tracked(root: Path, paths: Collection[str], user: User) -> tuple[list[str], list[str]]:
    """Returns those of a directory's paths that git ignores, and those that it tracks.

    A checkout about which git cannot answer has no ignored path.
    """
    ignored, tracked = list[str](), list[str]()
    for prefix, inside in by_checkout(paths).items():
        if (place := user.call(_git_directory, root / prefix)) is not None:
            with suppress(WorkspaceError):
                its_ignored, its_tracked = Repository(root / prefix, place, user).ignored_and_tracked(inside)
                ignored += (prefix + each for each in its_ignored)
                tracked += (prefix + each for each in its_tracked)
    return ignored, tracked


def _git_directory(checkout: Path) -> Path | None:
    for above in (checkout, *checkout.parents):
        with suppress(OSError):
            place = above / ".git"
            if place.is_file():
                place = above / os.fsdecode(place.read_bytes()).removeprefix("gitdir:").strip()
            if (place / "HEAD").is_file():
                return place.resolve()
    return None


class Repository:
    """The repository of one checked-out directory.

    Attributes:
        place: its git directory.
    """

    def __init__(self, checkout: Path, place: Path, user: User) -> None:
        self._checkout, self.place, self._user = checkout, place, user

    def log(self) -> tuple[int, int]:
        """Returns the size of the reflog of ``HEAD``, which grows with each commit, and when it was changed."""
        with suppress(OSError), self._user.acting():
            info = (self.place / "logs" / "HEAD").stat()
            return info.st_size, info.st_ctime_ns
        return 0, 0

    def state(self) -> Checkout:
        """Returns the repository's state. Without a working git program, only its first two members are known."""
        known = Checkout(escaped(os.fsdecode(self._read("HEAD")).strip()), self.log()[0])
        with suppress(WorkspaceError):
            if Path(self._git("rev-parse", "--absolute-git-dir")).resolve() != self.place:  # such as by GIT_DIR
                return known
            entries = self._git("ls-files", "--stage", "-z")
            known = known._replace(staged=sha256(os.fsencode(entries)).hexdigest() if entries else "")
            commit = self._git("rev-parse", "--verify", "HEAD^{commit}")
            is_clean = not self._git("diff-index", "--cached", "--name-only", commit, "--", ".")
            return known._replace(commit=commit, is_clean=is_clean)
        return known

    def since(self, old: Checkout, alive_ns: int) -> Since:
        """Returns what has happened since an earlier state. ``alive_ns`` is when the lost run last lived."""
        now, entries = self.state(), self._read("logs/HEAD")[old.log_bytes :].splitlines()
        moves = [os.fsdecode(each.partition(b"\t")[2]) for each in entries]
        written = ["logs/HEAD"] * bool(moves) + ["index"] * (now.staged != old.staged and not now.is_clean)
        found = Since(now, moves, is_late=any(self._changed_ns(each) > alive_ns for each in written))
        if now.commit == old.commit:
            return found
        try:
            span = f"{old.commit}...{now.commit}" if old.commit and now.commit else old.commit or now.commit
            prefix, commits = self._git("rev-parse", "--show-prefix"), self._git("rev-list", span).split()
            listing = ("diff-tree", "-r", "-m", "--root", "--no-commit-id", "--name-only", "-z")
            changed = [[*filter(None, self._git(*listing, each).split("\0"))] for each in commits]
            holders = self._git("for-each-ref", "--format=%(refname)", "--contains", commits[-1]).split()
        except WorkspaceError:
            return found._replace(inside=True, outside=True)
        return found._replace(
            inside=any(not paths or any(each.startswith(prefix) for each in paths) for paths in changed),
            outside=any(not each.startswith(prefix) for paths in changed for each in paths),
            is_shared=any(f"ref: {each}" != now.head and not each.startswith(PINS) for each in holders),
            is_late=found.is_late or not moves,  # without a reflog, nothing shows when it was moved
        )

    def rewind(self, old: Checkout, now: Checkout) -> None:
        """Sets the branch and the workspace's part of the index back, and pins the commit that was checked out.

        Raises:
            WorkspaceError: git has failed, for example because the branch has moved again.
        """
        if now.commit != old.commit:
            self._git("update-ref", f"{PINS}/{now.commit}", now.commit)
        self._git("reset", "--quiet", old.commit, "--", ".")
        self._git("update-ref", "-m", REWIND_MESSAGE, "HEAD", old.commit, now.commit)

    def has_again(self, commit: str) -> bool:
        """Returns whether each commit that only a pin has is matched by one of ``HEAD`` with its tree and text."""
        with suppress(WorkspaceError):
            lost, made = (
                {*self._git("rev-list", "--format=%T %an %s", span).splitlines()[1::2]}
                for span in (f"HEAD..{commit}", f"{commit}..HEAD")
            )
            return lost <= made
        return False

    def ignored_and_tracked(self, paths: Sequence[str]) -> tuple[list[str], list[str]]:
        """Returns those of some paths that an ignore rule matches, and the paths in the index.

        Raises:
            WorkspaceError: git has failed.
        """

        def ignored(names: Sequence[str]) -> list[str]:
            given = "".join(f"{each}\0" for each in names)
            return self._git("check-ignore", "--no-index", "-z", "--stdin", given=given).split("\0")[:-1]

        if Path(self._git("rev-parse", "--absolute-git-dir")).resolve() != self.place:
            return [], []
        if self._git("rev-parse", "--show-prefix") and ignored([str(self._checkout)]):
            return [], []  # the repository ignores the whole directory, and so says nothing about its files
        found = ignored([f"./{each}" for each in paths])  # a leading colon would have a meaning
        return [each[2:] for each in found], self._git("ls-files", "-z").split("\0")[:-1]

    def _read(self, name: str) -> bytes:
        with suppress(OSError), self._user.acting():
            return (self.place / name).read_bytes()
        return b""

    def _changed_ns(self, name: str) -> int:
        with suppress(OSError), self._user.acting():
            return (self.place / name).stat().st_ctime_ns
        return 0

    def _git(self, *arguments: str, given: str = "") -> str:
        own = {name: value for name, value in os.environ.items() if not name.startswith(_SIDECARS)}
        env = self._user.environment(own)
        try:
            with self._user.acting():  # the child enters its directory before it changes its user
                done = subprocess.run(  # noqa: S603 - fixed arguments, and ids of commits
                    [*_GIT, *arguments], cwd=self._checkout, input=os.fsencode(given), capture_output=True,
                    timeout=GIT_TIMEOUT_S, check=False, env=env, **self._user.process_options,
                )  # fmt: skip
        except (OSError, subprocess.TimeoutExpired) as error:
            raise WorkspaceError(f"cannot run git in {self._checkout}: {error}") from error
        if done.returncode and (arguments[0], done.returncode) != ("check-ignore", 1):  # it has found none
            said = escaped(os.fsdecode(done.stderr).strip().partition("\n")[0])
            raise WorkspaceError(f"git {arguments[0]} has failed in {self._checkout}: {said}")
        return os.fsdecode(done.stdout).removesuffix("\n")
