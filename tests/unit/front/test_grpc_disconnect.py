"""A gRPC client that disconnects during a write is not treated as a fault."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import grpc
import pytest

from sidecar.relay.front.bindings.grpc.service import Service
from sidecar.relay.front.keepalive import ResponseTracker


async def test_a_write_that_fails_before_the_call_is_cancelled_is_a_departure() -> None:
    async def write() -> None:
        raise grpc.aio.InternalError

    service = Mock(_response_tracker=ResponseTracker())
    with pytest.raises(asyncio.CancelledError):
        await Service._run_cancellable(service, "front.streams", write())
    service._observer.count.assert_called_once_with("front.streams", outcome="client_left")
