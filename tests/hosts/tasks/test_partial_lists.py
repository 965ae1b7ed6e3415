"""An operator's list says so if its store may lack tasks."""

import pytest

from tests.hosts.support.cluster import cluster
from tests.integration.support.commands import command


@pytest.mark.parametrize(
    ("layout", "hosts", "is_partial"), [("pair", 2, True), ("peers", 3, False), ("peers", 4, True)]
)
async def test_a_list_warns_unless_its_store_has_every_task(stage, layout, hosts, is_partial):
    first, *_ = cluster(stage, [stage.agent("long"), *[None] * (hosts - 1)], named=layout)
    await stage.ready()

    for words in ("review list", "dlq list", "tasks"):
        listed = await command(*words.split(), "--json", "--store", f"sqlite:///{stage.directory}/a.db")
        assert (listed.status, listed.out, "only other hosts store" in listed.err) == (0, "", is_partial)
    answer = (await stage.web.get(f"{first.control}/reviews")).json()
    assert (answer["reviews"], answer.get("partial", False)) == ([], is_partial)
