import pytest

from bridge.a2a.cards.source import MEMBER, CardSource, attach, default_group, digest_query

CARD = {"name": "helper", "url": "http://h/a2a/one"}


@pytest.mark.parametrize("forged", [{"private": True, "query": [1, ["a"]]}, "text", None])
def test_an_agent_cannot_write_its_own_source(forged):
    assert attach({**CARD, MEMBER: forged}, CardSource()) == CARD


def test_cards_that_a_query_selects_are_different_groups_despite_one_name():
    def group(url, query):
        return default_group(attach({"name": "helper", "url": url}, CardSource(query=digest_query(query))))

    assert default_group(CARD) == "helper"
    assert group("http://h/a2a/one", "id=one") == "helper at /a2a/one"
    assert group("http://h/a2a/one", "key=1") == group("http://standby/a2a/one", "key=2")
    assert group("http://h/a2a?id=one", "id=one") != group("http://h/a2a?id=two", "id=two")
