"""The on-demand suite for a real cluster. docs/internals/testing.md lists its variables.

It runs only if ``DHP_KUBE_CONTEXT`` names a context. Each group of tests makes a namespace, and deletes it.
"""

import pytest

from tests.kubernetes.cluster.namespace import new_namespace, setting


@pytest.fixture(scope="class")
def namespace(tmp_path_factory):
    context, _ = setting("CONTEXT"), setting("IMAGE")
    with new_namespace(context, tmp_path_factory.mktemp("kube")) as namespace:
        yield namespace
