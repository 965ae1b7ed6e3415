"""A port given to a test has no leftovers from an earlier test."""

from __future__ import annotations

import random

from sidecar.testing import free_port


def test_a_process_is_not_given_a_port_twice() -> None:
    """Once a gRPC channel is refused at a port, later channels to that port fail too, even if a server listens."""
    ports = [free_port() for _ in range(2000)]
    assert len(set(ports)) == len(ports)


def test_ports_owe_nothing_to_the_seed_of_a_test() -> None:
    before = random.getstate()
    free_port()
    assert random.getstate() == before
