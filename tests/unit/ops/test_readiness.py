"""Each way of not being ready has a cause and a next step."""

from sidecar.ops.readiness import Conditions, reasons


def test_a_restored_host_names_the_restore_first_and_the_peers_remedy():
    found = reasons(Conditions(renewal="1 of 3", cluster="restored", peers="run restore"))
    assert "restored" in found[0].cause
    assert [each.step for each in found] == ["run restore"] * 2


def test_the_count_of_the_slots_is_a_reason_only_if_nothing_holds_it_up():
    assert ["counted" in each.cause for each in reasons(Conditions(counting=True))] == [True]
    assert reasons(Conditions(counting=True, store="full")) == reasons(Conditions(store="full"))
