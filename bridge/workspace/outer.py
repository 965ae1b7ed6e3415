"""Decides what a restore does about an *outer* repository: one whose git directory is outside the workspace.

That is the repository of a worktree, of a submodule, or of a subdirectory. No snapshot has its refs, so a re-run
would make the lost run's commits a second time. The restore therefore takes them back, if that is all that has
happened. Anything else needs a review.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

REWIND_MESSAGE: Final = "dhp-sidecar: restore for a re-run"


class Checkout(NamedTuple):
    """The state of an outer repository, as far as it concerns the workspace.

    Attributes:
        head: the content of ``HEAD``.
        log_bytes: the size of its reflog.
        commit: the commit that is checked out; "" if there is none, or if git cannot be run.
        staged: a digest of the workspace's entries in the index; "" if it has none.
        is_clean: those entries equal the commit's.
    """

    head: str
    log_bytes: int
    commit: str = ""
    staged: str = ""
    is_clean: bool = False


class Since(NamedTuple):
    """What has happened in an outer repository since a turn began.

    Attributes:
        now: its state.
        moves: the messages of the new entries in the reflog of ``HEAD``.
        inside, outside: a commit that only one of the two states has changes a path inside, or outside, the
            workspace. An empty commit counts as inside, and so does one that cannot be read.
        is_shared: another branch, a tag or a remote has one of the new commits.
        is_late: it was changed after the run died, or while the run waited for a model.
    """

    now: Checkout
    moves: Sequence[str] = ()
    inside: bool = False
    outside: bool = False
    is_shared: bool = False
    is_late: bool = False


def _moves(since: Since) -> Sequence[str]:
    """Returns the moves of ``HEAD`` after the last one that a restore has made."""
    ours = [at for at, each in enumerate(since.moves, 1) if each == REWIND_MESSAGE]
    return since.moves[max(ours, default=0) :]


def is_unaffected(old: Checkout, since: Since) -> bool:
    """Returns whether a re-run finds the repository as the lost run did, apart from commits to other paths."""
    now = since.now
    if since.inside or now.staged != old.staged:
        return False
    if old.commit and not old.staged:  # it tracks nothing in the workspace
        return True
    return now.head == old.head and all(each.startswith("commit") and since.outside for each in _moves(since))


def obstacle(old: Checkout, since: Since, *, is_decided: bool) -> str:
    """Returns why the branch and the index must not be set back to their old state, or "".

    With ``is_decided``, an operator has asked for the saved files, whatever has changed.
    """
    now, moves = since.now, _moves(since)
    if not (old.commit and now.commit):
        return "its earlier state is not known"
    if now.head != old.head:
        return "another branch is checked out"
    if since.outside and now.commit != old.commit:
        return "a commit has changed files outside the workspace"
    if not old.is_clean:
        return "changes were staged before the task began"
    reasons = {
        "the run cannot have changed it at that time": since.is_late,
        "a new commit is also in another ref": since.is_shared,
        "its HEAD was moved other than by a commit": not all(each.startswith("commit") for each in moves),
    }
    return "" if is_decided else next((reason for reason, holds in reasons.items() if holds), "")
