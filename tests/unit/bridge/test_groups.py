"""The groups whose tasks a launched agent adopts."""

import pytest

from bridge.lifecycle.groups import differs_only_in_command, group_of_command, is_of_other_command, is_same_card

OWN = group_of_command("shop", "new", 8470)


@pytest.mark.parametrize(
    ("group", "other", "is_adopted"),
    [
        ("shop of command old on port 8470", OWN, True),
        (OWN, OWN, False),
        (group_of_command("shop", "old", 8480), OWN, False),
        (group_of_command("bank", "old", 8470), OWN, False),
        ("shop", OWN, False),
        (group_of_command("shop", "old", 0), group_of_command("shop", "new", 0), False),
    ],
)
def test_only_the_command_may_differ(group, other, is_adopted):
    assert differs_only_in_command(group, other) is is_adopted


def test_a_card_is_the_same_at_another_address_but_not_with_other_skills():
    card = {"name": "shop", "url": "http://a", "skills": []}
    assert is_same_card(card, card | {"url": "http://b"})
    assert not is_same_card(card, card | {"skills": [{"id": "tea"}]})


def test_a_group_that_an_operator_has_named_is_of_no_command():
    assert [is_of_other_command(*pair) for pair in ((OWN, "new"), (OWN, "old"), ("shop", "old"))] == [0, 1, 0]
