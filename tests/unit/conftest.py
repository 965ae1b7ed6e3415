"""Coverage of ``bridge/`` must not depend on the examples that Hypothesis happens to draw."""

import pytest


def pytest_itemcollected(item):
    """Runs every test of Hypothesis without tracing, which also makes it much quicker."""
    if getattr(item.obj, "is_hypothesis_test", False):
        item.add_marker(pytest.mark.no_cover)
