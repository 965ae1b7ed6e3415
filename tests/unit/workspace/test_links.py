"""An agent in another container cannot lead the sidecar to its own files by a link."""

from contextlib import closing

import pytest

from bridge.workspace.tree import Exclusions
from sidecar.base.config import load
from sidecar.base.errors import ConfigError, WorkspaceError
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.workspace.directory import Directory, is_copy


@pytest.fixture
def private(tmp_path):
    (found := tmp_path / "private" / "repo").mkdir(parents=True)
    (found / "key").write_text("secret")
    return found


def test_a_link_above_the_workspace_is_not_followed(tmp_path, private):
    root, side = tmp_path / "shared" / "repo", AgentSideClient()
    side.container, config = (
        "/other",
        load({"attach": str(tmp_path / "dhp"), "workspace.directory": str(root)}, {}),
    )
    with closing(Directory(config.workspace_for(""), Exclusions([]), side=side)) as directory:
        root.parent.rename(tmp_path / "old")
        root.parent.symlink_to(private.parent)

        with pytest.raises(WorkspaceError, match="through a link"):
            directory.scan()
    with pytest.raises(ConfigError, match="through a link"):
        config.workspace_for("")


def test_nothing_is_displaced_through_a_displaced_link(tmp_path, private):
    (tmp_path / "root" / "a").mkdir(parents=True)
    (tmp_path / "root" / "a" / "key").write_text("planted")
    (aside := tmp_path / "aside").mkdir()
    (aside / "a").symlink_to(private)
    with closing(Directory(tmp_path / "root", Exclusions([]))) as directory:
        current = directory.scan()
        with pytest.raises(WorkspaceError):
            directory.restore(current, {"a": current["a"]}, bytes, aside, lambda: None)
    assert (private / "key").read_text() == "secret"


def test_a_guess_is_not_compared_with_the_target_of_a_link(tmp_path, private):
    (tmp_path / "key").symlink_to(private / "key")
    assert (is_copy(private, private, "key"), is_copy(tmp_path, private, "key")) == (True, False)
