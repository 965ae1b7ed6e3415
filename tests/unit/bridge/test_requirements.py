"""A group's requirement only tightens, unless a higher revision replaces it."""

from itertools import permutations

from bridge.a2a.auth.requirements import (
    BY_SIDECAR,
    NOT_NONE,
    SAME_KEY,
    Declaration,
    Requirement,
    requirements_of,
)

AGENT = Declaration("g", 0, (NOT_NONE,), "old")
JWT = Declaration("g", 0, (BY_SIDECAR, NOT_NONE, "auth.mode=jwt"), "new")
TOKEN = JWT._replace(checks=(BY_SIDECAR, NOT_NONE, "auth.mode=token"))


def required(*declarations):
    return requirements_of(each.encode() for each in declarations)["g"]


def test_declarations_merge_alike_in_any_order():
    lifted = AGENT._replace(revision=2, key="")
    assert {required(*each) for each in permutations([AGENT, JWT])} == {
        Requirement(0, frozenset(JWT.checks), frozenset({"old", "new"}))
    }
    assert {required(*each) for each in permutations([AGENT, JWT, lifted])} == {
        Requirement(2, frozenset({NOT_NONE}))
    }


def test_the_stored_form_is_stable_and_may_grow():
    assert AGENT.encode() == '["g",0,["an auth.mode other than none"],"old"]'
    assert requirements_of(['["g",0,["later check"],"",1]'])["g"].unmet(()) == ["later check"]


def test_a_process_must_make_every_check_and_a_gateway_needs_the_key():
    assert required(AGENT).unmet(()) == [NOT_NONE]
    assert required(AGENT).unmet(JWT.checks) == []
    assert required(JWT).unmet(()) == required(JWT).unmet(TOKEN.checks) == ["auth.mode=jwt"]
    assert required(JWT, TOKEN).unmet(JWT.checks) == ["auth.mode=token"]
    assert required(JWT).unmet(JWT.checks, ["newest", "new"]) == []
    assert required(JWT).unmet(JWT.checks, ["other"]) == required(JWT).unmet(JWT.checks, []) == [SAME_KEY]
    assert Requirement().unmet((), ["other"]) == []


def test_only_principals_of_the_required_mode_are_admitted():
    names = ("anonymous", "jwt", "token:alice", "jwt:issuer#alice")
    assert [required(JWT).admits(each) for each in names] == [False, False, False, True]
    assert all(map(required(AGENT).admits, names))
