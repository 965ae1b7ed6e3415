"""Checks at the start that the agent and its workspace can work, and that the sidecar's files are out of reach."""

from __future__ import annotations

import errno
import logging
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from sidecar.base.config import Config
from sidecar.base.errors import ConfigError
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.files import node_id

log = logging.getLogger(__name__)


def prepare_user(config: Config) -> None:
    """Creates a missing workspace for the agent's user.

    Raises:
        ConfigError: that user can open the store, or cannot write to the workspace.
    """
    user = config.agent_user
    if not user.is_other:
        return
    if not config.store.remote:
        store = config.store_path.absolute()
        if user.can(store, os.R_OK) or user.can(store, os.W_OK):
            raise ConfigError(
                f"--user {config.user} can open the store {store}", "give it to root, with mode 0600"
            )
        if user.can(store.parent, os.W_OK):
            log.warning(
                "--user %s may be able to replace the store: it can write to %s", config.user, store.parent
            )
    for file in config.secret_files:
        if user.can(Path(file), os.R_OK):
            log.warning("--user %s can read the secret in %s; give that file mode 0600", config.user, file)
    if config.saves_files and not config.workspace.per_context:
        root = config.workspace_for("")
        try:
            user.make_directory(root)
        except OSError as error:
            raise ConfigError(f"the workspace {root} cannot be created: {error.strerror}") from None
        if not user.can(root, os.R_OK | os.W_OK | os.X_OK):
            hint = f"run chown -R {user.uid} on it, and let that user enter the directories above it"
            raise ConfigError(f"--user {config.user} cannot write to the workspace {root}", hint)


def check_state_directory(config: Config) -> None:
    """Raises ``ConfigError`` if the notes about a workspace cannot be written. Every task would need a review."""
    if not config.saves_files:
        return
    state = config.workspace.state_path
    try:
        state.mkdir(mode=0o700, parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=state).close()
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):  # a sidecar must start on a full disk, to serve reads
            text = f"workspace.state_directory {state} cannot be written: {error.strerror}"
            raise ConfigError(text, "set it to a directory that this user can write") from None


async def check_shared_workspace(config: Config, side: AgentSideClient) -> None:
    """Raises ``ConfigError`` unless an attached agent has the sidecar's workspace, and can use restored files."""
    if not config.saves_files:
        return
    top = config.workspace.top
    with suppress(OSError):
        top.mkdir(parents=True, exist_ok=True)
    if (own := node_id(top)) is None or own != await side.ask(node_id, top):
        raise ConfigError(
            f"the agent and its sidecar do not share the workspace {top}",
            "mount one volume there in both containers",
        )
    # An entrypoint that starts as root may hand over to the directory's owner.
    if os.geteuid() not in (side.uid, side.uid or top.stat().st_uid):
        raise ConfigError(
            f"the sidecar is user {os.geteuid()}, so it cannot restore the files of user {side.uid} in {top}",
            f'run it as that user; for our image in a compose file, user: "{side.uid}:10001"',
        )
