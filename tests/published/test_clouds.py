"""The clouds' own clients, with their default addresses, beside controls without a sidecar."""

import pytest

from tests.frameworks.environments import python_of
from tests.matrix import matrix
from tests.published import isolation
from tests.published.agents.catalog import AGENTS
from tests.published.clouds import bedrock, credentials

CLIENTS = ["web-identity", "container", "metadata", "rotating"]


def outcome(directory, mode, *clients):
    python_of("model_clients")
    return isolation.output_of(credentials.__name__, directory, mode, *clients)


@pytest.mark.parametrize("mode", matrix(["alone", "same", "standby"], ci=["same"]))
def test_a_new_sidecar_takes_a_renewed_credential_for_the_same_caller(tmp_path, mode):
    assert outcome(tmp_path, mode, *CLIENTS) == {"state": "completed", "effects": CLIENTS}


@pytest.mark.matrix
@pytest.mark.parametrize(("mode", "client"), [*(("other", each) for each in CLIENTS), ("unproven", "container")])
def test_any_other_credential_needs_a_review_that_names_its_declaration(tmp_path, mode, client):
    found = outcome(tmp_path, mode, client)
    assert (found["state"], found["effects"]) == ("review", [client])
    assert "its credentials" in found["advice"]
    assert "--record-repeatable" in found["advice"]


@pytest.mark.matrix
def test_a_kill_of_strands_on_bedrock_costs_nothing(tmp_path):
    AGENTS[bedrock.NAME].install(bedrock.NAME)
    found = isolation.output_of(bedrock.__name__, tmp_path)
    assert [each for each in found["costs"] if any(each.values())] == []
    assert (found["verdict"], found["test_kill"]) == ("protected", 0)
    assert found["kills"] >= 4
