"""A line of a key file that starts with # is no key, unless the file has no other."""

import pytest

from sidecar.config import load
from sidecar.config.keys import KeyRing, comment_warnings, names_ring
from sidecar.config.startup import peer_secrets
from sidecar.errors import ConfigError

KEY, OLDER, COMMENT = "k" * 44, "o" * 44, "# content key, made in January 2026"


def configured(tmp_path, text, encoding="utf-8", option="secret_key_file", **more):
    (file := tmp_path / "key").write_bytes(text.encode(encoding))
    return load({option: str(file), **more}, {})


def keys(*secrets):
    return KeyRing(secrets).derive("test")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text", ["{c}\n{k}\n{o}\n", "{k}\r\n{c}\r\n{o}", "\n  {c}\n\n{k}\n#\n# short\n{o}", "{k}\n{o}\n{c}"]
)
def test_a_comment_only_decrypts(tmp_path, text, encoding):
    config = configured(tmp_path, text.format(c=COMMENT, k=KEY, o=OLDER), encoding)
    ring, [of_comment] = KeyRing.from_config(config, None), keys(COMMENT)
    assert (ring.derive("test")[0], of_comment in ring.derive("test")) == (*keys(KEY), True)
    assert ({*keys(KEY, OLDER, COMMENT)} & {*ring.for_requests().derive("test")}) == {*keys(KEY, OLDER)}
    [warning] = comment_warnings(config)
    assert ("it is no key" in warning, "January" in warning) == (True, False)


def test_a_file_of_comments_works_as_before(tmp_path):
    config = configured(tmp_path, f"#{KEY}\n{COMMENT}")
    assert KeyRing.from_config(config, None).for_requests().derive("test") == keys(f"#{KEY}", COMMENT)
    assert ["such a line is the key" in each for each in comment_warnings(config)] == [True]


@pytest.mark.parametrize("text", ["# short", f"{COMMENT}\nshort", f"# short\n{KEY[:20]}"])
def test_a_short_key_is_refused(tmp_path, text):
    with pytest.raises(ConfigError, match="characters"):
        KeyRing.from_config(configured(tmp_path, text), None)


def test_a_file_that_was_accepted_for_its_long_comment_still_is(tmp_path):
    assert KeyRing.from_config(configured(tmp_path, f"{COMMENT}\n{KEY[:20]}"), None).derive("test")[:1] == keys(
        KEY[:20]
    )


def test_the_hash_seed_stays_as_it_was(tmp_path):
    config = configured(tmp_path, f"{COMMENT}\n{KEY}")
    assert names_ring(config, KeyRing.from_config(config, None)).derive("test") == keys(COMMENT)


def test_a_comment_among_the_fallback_secrets_admits_no_peer(tmp_path):
    config = configured(tmp_path, f"{COMMENT}\n{OLDER}", option="cluster_secret_fallback_file", cluster_secret=KEY)
    assert peer_secrets(config) == (KEY.encode(), OLDER.encode())
    assert KeyRing.from_config(config, None).derive("test") == keys(KEY, OLDER, COMMENT)
