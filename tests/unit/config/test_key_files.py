"""A line of a key file is a key or a comment. Whatever an earlier release took for a key still decrypts."""

from dataclasses import replace

import pytest

from sidecar import cli, worker
from sidecar.base.config import content_keys, load
from sidecar.base.config.keys import KeyRing, comment_warnings, names_ring
from sidecar.base.config.startup import cluster_secret, peer_secrets
from sidecar.base.errors import ConfigError

KEY, OLDER, COMMENT = "k" * 44, "o" * 44, "# content key, made in January 2026"


def configured(tmp_path, text, encoding="utf-8", option="secret_key_file", **more):
    (file := tmp_path / "key").write_bytes(text.encode(encoding))
    return load({option: str(file), **more}, {})


def keys(*secrets):
    return KeyRing(secrets).derive("test")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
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


TITLES = [
    "Key of the production sidecars, January 2026",
    "-----BEGIN OPENSSH PRIVATE KEY-----",
    "=" * 40,
    "-" * 40,
    "// content key of the production sidecars",
    "[the.keys.of.the.production.sidecars]",
    "secret_key_of_the_production_sidecars:",
    "dhp-sidecar-production-encryption-key",
    "SECRET_KEY_2026",
    "data.key",
    "key,owner,created_at,expires_at,comment",
    f"SECRET_KEY={OLDER}",
    f"ssh-ed25519 {OLDER} ann@laptop",
]


@pytest.mark.parametrize("title", TITLES)
def test_a_line_that_is_no_key_is_refused_and_decrypts_once_it_is_retired(tmp_path, title):
    with pytest.raises(ConfigError, match="line 2: expected one word") as refusal:
        KeyRing.from_config(configured(tmp_path, f"\n{title}\n{KEY}"), None)
    assert title not in str(refusal.value)

    config = configured(tmp_path, f'# "{title}"\n{KEY}')
    ring = KeyRing.from_config(config, None)
    assert (ring.derive("test")[:2], ring.for_requests().derive("test")) == (keys(KEY, title), keys(KEY))
    assert names_ring(config, ring).derive("test") == keys(title)


@pytest.mark.parametrize(
    ("line", "key"),
    [(f"{KEY} # ann", KEY), (f"\ufeff{KEY}", KEY), (f'"{KEY}"\t# ann', KEY), (f'"{COMMENT}!"', f"{COMMENT}!")],
)
def test_a_line_that_is_more_than_its_key_only_decrypts(tmp_path, line, key):
    ring = KeyRing.from_config(configured(tmp_path, line), None)
    assert (ring.derive("test"), ring.for_requests().derive("test")) == (keys(key, line), keys(key))


def test_a_cluster_secret_with_its_byte_order_mark_only_decrypts(tmp_path):
    config = configured(tmp_path, KEY, "utf-8-sig", "cluster_secret_file")
    config = replace(config, cluster_secret=cluster_secret(config))
    assert KeyRing.from_config(config, None).derive("test") == keys(KEY, f"\ufeff{KEY}")
    assert peer_secrets(config) == (KEY.encode(),)


def test_a_file_of_comments_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="has only comments"):
        KeyRing.from_config(configured(tmp_path, f"#{KEY}\n{COMMENT}"), None)


@pytest.mark.parametrize("title", TITLES[:2])
def test_migrate_moves_a_store_from_a_title_to_the_real_key(tmp_path, key_file, title):
    def migrate(text):
        key_file.write_text(text)
        options = ["--store", str(tmp_path / "store"), "--secret-key-file", str(key_file)]
        return cli.main(["migrate", "--encrypt-content", *options])

    assert migrate(f'"{title}"') == 0  # the key that an earlier release has made of the bare line
    with worker.Store(tmp_path / "store") as store:
        handoff = worker.dispatch(store, "secret work")
        before = worker.status(store, handoff)
    assert migrate(f"{title}\n{KEY}") == 2
    assert migrate(f'# "{title}"\n{KEY}') == 0

    key_file.write_text(KEY)
    content_keys.use_file(str(key_file))
    with worker.Store(tmp_path / "store") as store:
        assert worker.status(store, handoff) == before


@pytest.mark.parametrize("text", [f"{COMMENT}\nshort", f"{COMMENT}\n{KEY[:20]}"])
def test_a_short_key_is_refused(tmp_path, text):
    with pytest.raises(ConfigError, match="characters"):
        KeyRing.from_config(configured(tmp_path, text), None)


def test_the_hash_seed_stays_as_it_was(tmp_path):
    config = configured(tmp_path, f"{COMMENT}\n{KEY}")
    assert names_ring(config, KeyRing.from_config(config, None)).derive("test") == keys(COMMENT)


def test_a_comment_among_the_fallback_secrets_admits_no_peer(tmp_path):
    config = configured(tmp_path, f"{COMMENT}\n{OLDER}", option="cluster_secret_fallback_file", cluster_secret=KEY)
    assert peer_secrets(config) == (KEY.encode(), OLDER.encode())
    assert KeyRing.from_config(config, None).derive("test") == keys(KEY, OLDER, COMMENT)
