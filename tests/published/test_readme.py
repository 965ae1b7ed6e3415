"""The published agent of BRIDGE_DEMO.md survives a kill, and passes ``test --kill``."""

import pytest

from tests import runtimes
from tests.matrix import matrix
from tests.published import isolation, readme
from tests.published.coding_agents.catalog import gemini_bundle
from tests.published.coding_agents.task import STEPS


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("options", matrix(["", "--kills 20"]))
def test_the_demos_commands_rescue_gemini_cli_and_prove_it(tmp_path, options):
    gemini_bundle(), runtimes.node(24)
    seen = isolation.output_of(readme.__name__, tmp_path, *options.split())

    assert "the agent was ended by SIGKILL" in seen["log"]
    assert (seen["paid"], seen["faults"]) == ([*STEPS], [])
    assert (seen["status"], "none cost anything" in seen["tested"]) == (0, True), seen["tested"]
    if not options:
        [verdict] = (each for each in seen["tested"].splitlines() if each.startswith("ok "))
        assert verdict in (readme.ROOT / readme.PAGE).read_text().splitlines()
