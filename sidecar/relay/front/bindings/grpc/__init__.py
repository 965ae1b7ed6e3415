"""The gRPC binding of A2A (§10), over the same operations as JSON-RPC and HTTP+JSON.

    port      opens the port when the card offers gRPC, and retries if it is taken
    server    the grpcio server and its limits and keep-alive options
    service   maps RPC methods to operations
    legacy    the same for A2A 0.3
    messages  converts between protobuf and JSON, and errors to gRPC statuses

Every front imports ``port``. The other modules load grpcio and the SDK's messages, so they are imported only when
the agent's card first offers gRPC (decision 0016).
"""
