"""What an agent inherits, and the accounts of ``--user``."""

import os

import pytest

from sidecar.base.config import OPTIONS, load, validate_for_run
from sidecar.base.config.agent_variables import for_agent, without_secrets
from sidecar.base.config.options import env_name, options_by_name
from sidecar.base.errors import ConfigError
from sidecar.base.util.users import find_user
from tests.integration.support.users import NOBODY, needs_nobody


def test_no_spelling_of_a_secret_option_is_inherited():
    rows = options_by_name(OPTIONS, env_name)
    kept = {rows[name].name for name in without_secrets(dict.fromkeys(rows, "x"))}
    assert kept.isdisjoint(row.name for row in OPTIONS if row.secret)
    assert all(name.endswith("ca_file") for name in kept if name.endswith("_file"))
    assert {"control_port", "workspace.directory", "store.url"} <= kept


@pytest.mark.parametrize(
    ("store", "kept"),
    [
        ("sqlite:///journal.db", {"DHP_SIDECAR_STORE", "PGPASSWORD"}),
        ("postgresql://u@db/d", {"DHP_SIDECAR_STORE"}),
        ("postgresql://u:p/w@db/d", {"PGPASSWORD"}),
        ("postgresql://db/d?password=pw", {"PGPASSWORD"}),
    ],
)
def test_the_stores_password_is_not_inherited(store, kept):
    env = {"DHP_SIDECAR_STORE": store, "PGPASSWORD": "pw"}
    assert for_agent(load({}, env, ["agent"]), env).keys() == kept


@pytest.mark.parametrize("text", ["no-such-user", "nobody:no-such-group", "nobody:", ":1", "-1", "9" * 5000])
def test_an_unknown_user_is_an_error(text):
    with pytest.raises(ConfigError, match=r"there is no|not an id"):
        find_user(text)


def test_only_root_may_change_the_user_and_only_for_a_command(monkeypatch):
    assert not find_user(f"{os.geteuid()}:{os.getegid()}").is_other
    with pytest.raises(ConfigError, match="only to an agent that the sidecar starts"):
        validate_for_run(load({"user": "nobody", "agent.url": "http://agent.invalid"}, {}))
    monkeypatch.setattr(os, "geteuid", lambda: 4321)
    with pytest.raises(ConfigError, match=r"only root|needs Linux"):
        find_user("4322")


@needs_nobody
def test_a_user_has_its_own_ids_and_a_threads_rights_return(tmp_path):
    assert find_user("4323:4324")[:3] == (4323, 4324, (4324,))
    assert find_user(str(NOBODY.uid)) == NOBODY
    (file := tmp_path / "secret").touch(0o600)
    groups = os.getgroups()
    with pytest.raises(PermissionError):
        NOBODY.call(file.read_text)
    assert (NOBODY.call(os.getgroups), os.getgroups(), file.read_text()) == ([*NOBODY.groups], groups, "")
