"""Where a local token is stored, and when a client may use the file that a refusal names."""

import os
import stat

import pytest

from sidecar.base.config import load
from sidecar.base.config.local_token import HEADER, LocalToken, find

POSTGRES = {"store.url": "postgresql://db.example/tasks"}


def test_only_its_user_can_read_it_whatever_was_there_before(tmp_path):
    (other := tmp_path / "other").write_text("kept")
    (tmp_path / "a b%ü-81.token").symlink_to(other)
    token = LocalToken("127.0.0.1", 81, [tmp_path / "a b%ü"])
    assert find(token.headers(), "127.0.0.1", 81).token == token.value
    assert (stat.S_IMODE(token.file.lstat().st_mode), other.read_text()) == (0o600, "kept")
    token.remove()
    assert [*tmp_path.iterdir()] == [other]


@pytest.mark.parametrize(
    ("listens", "called", "port", "sent_to"),
    [
        ("0.0.0.0", "127.0.0.1", 81, "127.0.0.1"), ("::", "::1", 81, "::1"), ("::1", "localhost", 81, "::1"),
        ("127.0.0.1", "127.0.0.1", 82, None), ("127.0.0.1", "127.0.0.2", 81, None), ("0.0.0.0", "::1", 81, None),
        ("127.0.0.1", "agents.example", 81, None), ("192.0.2.1", "192.0.2.1", 81, None),
    ],
)  # fmt: skip
def test_it_goes_only_to_the_listener_that_made_it(tmp_path, listens, called, port, sent_to):
    found = find(LocalToken(listens, 81, [tmp_path / "store"]).headers(), called, port)
    assert (found and found.host) == sent_to


def test_no_other_file_is_taken_for_a_token(tmp_path):
    (tmp_path / "key").write_text("k" * 44)
    os.mkfifo(tmp_path / "pipe")
    for name in ("key", "pipe", "missing", "", "%00"):
        assert find({HEADER: f"{tmp_path}/{name}"}, "127.0.0.1", 81) is None


def test_a_file_that_was_deleted_or_taken_by_a_namesake_is_written_again(tmp_path):
    older, newer = (LocalToken("127.0.0.1", 81, [tmp_path / "store"]) for _ in range(2))
    older.store().unlink()
    assert older.store() == newer.store()
    older.remove()
    assert newer.file.exists()
    for each in (older, newer, older):
        assert find(each.headers(), "127.0.0.1", 81).token == each.value
    assert len([*tmp_path.iterdir()]) == 2


def test_without_a_store_file_it_goes_to_the_first_writable_directory(tmp_path):
    (not_a_directory := tmp_path / "file").touch()
    for home, expected in ((tmp_path, tmp_path / ".local/state/dhp-sidecar"), (not_a_directory, tmp_path)):
        env = {"HOME": str(home), "TMPDIR": str(tmp_path)}
        token = LocalToken.for_listener(load(POSTGRES, env), ("127.0.0.1", 81), env)
        assert token.store() == expected / "dhp-operator-81.token"


def test_it_is_never_put_into_a_workspace(tmp_path):
    env = {"HOME": str(tmp_path / "work"), "TMPDIR": str(tmp_path)}
    config = load(POSTGRES | {"workspace.directory": str(tmp_path / "work/.local")}, env)
    assert LocalToken.for_listener(config, ("127.0.0.1", 81), env).store().parent == tmp_path


def test_without_any_directory_there_is_one_warning_and_no_header(tmp_path, caplog):
    (tmp_path / "file").touch()
    token = LocalToken("127.0.0.1", 81, [tmp_path / "file" / "store"])
    assert token.headers() == token.headers() == {}
    assert caplog.text.count("--operator-token-file") == 1
