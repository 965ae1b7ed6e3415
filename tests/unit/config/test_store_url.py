"""Postgres URLs are accepted as people paste them, and never shown with their password."""

from __future__ import annotations

import pytest

from sidecar.base.config import load, validate_for_run
from sidecar.base.config.store_url import PostgresUrl, redacted
from sidecar.base.errors import ConfigError
from sidecar.cli import main

URL = "postgresql://ann:hunter2@db:5433/tasks"
RUN = {"agent.url": "http://127.0.0.1:9000", "store.url": URL}


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("p%40ss%2Fw%3A", "p@ss/w:"),
        *((raw, raw) for raw in ("p@ss", "a/b@c/d", "a#b?c=d", "a@b?c=d", "100%", "%ff", "ä +:[x")),
    ],
)
def test_a_password_may_be_encoded_or_not(written, meant):
    url = PostgresUrl.parse(f"postgres://ann:{written}@db/tasks?sslmode=require")
    assert url.parameters == {
        "user": "ann",
        "password": meant,
        "host": "db",
        "dbname": "tasks",
        "sslmode": "require",
    }
    assert str(url) == "postgresql://ann@db/tasks?sslmode=require"
    assert PostgresUrl.parse(url.in_schema("other")).parameters == url.parameters


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://ann:hunter2@db:port/x", "postgresql://ann:hunter2", "postgresql://db?password=hunter2&schema=a'b",
        "postgress://ann:hunter2@db/x", "postgresql:/ann:hunter2@db", "mysql://ann:a/hunter2@db",
        "host=db password=hunter2",
    ],
)  # fmt: skip
def test_a_mistyped_url_is_refused_without_its_password(url):
    with pytest.raises(ConfigError) as refused:
        load({"store.url": url}, {})
    assert "hunter2" not in f"{refused.value} {redacted(url)}"


@pytest.mark.parametrize("option", ["peers", "pair", "join"])
def test_postgres_cannot_be_combined_with_peers(option):
    with pytest.raises(ConfigError, match="cannot be combined with a Postgres store"):
        validate_for_run(load({**RUN, option: "http://127.0.0.1:8473,http://127.0.0.1:8474"}, {}))


@pytest.mark.parametrize("words", [[URL], ["tasks", URL], ["tasks", "--stor=postgres://db?password=hunter2"]])
def test_a_url_in_the_wrong_place_is_quoted_without_its_password(words, capsys):
    assert main(words) == 2
    assert "hunter2" not in capsys.readouterr().err
