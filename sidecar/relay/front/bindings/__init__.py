"""The A2A bindings that clients can use: JSON-RPC, HTTP+JSON and gRPC, and their older dialects.

Each binding translates its requests into calls of ``relay.front.operations``, and the results and errors back.
"""
