"""Checks at the start that the user of ``--user`` can work, and is kept from the sidecar's files."""

from __future__ import annotations

import logging
import os
from pathlib import Path

from sidecar.config import Config
from sidecar.errors import ConfigError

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
