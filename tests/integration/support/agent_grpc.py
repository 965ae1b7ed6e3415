"""The gRPC server of an SDK agent."""

from __future__ import annotations

import grpc.aio
from a2a.compat.v0_3 import a2a_v0_3_pb2_grpc
from a2a.compat.v0_3.grpc_handler import CompatGrpcHandler
from a2a.server.request_handlers import GrpcHandler, RequestHandler
from a2a.types import a2a_pb2_grpc


async def grpc_server(handler: RequestHandler, address: str) -> grpc.aio.Server:
    """A server of A2A 1.0 and 0.3 that listens at ``host:port``."""
    server = grpc.aio.server()
    a2a_pb2_grpc.add_A2AServiceServicer_to_server(GrpcHandler(handler), server)
    a2a_v0_3_pb2_grpc.add_A2AServiceServicer_to_server(CompatGrpcHandler(handler), server)
    server.add_insecure_port(address)
    await server.start()
    return server
