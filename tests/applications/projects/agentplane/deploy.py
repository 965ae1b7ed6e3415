"""Deploys the flow as a user would, through the runtime's own API. Its later starts find it in the database."""

import json
import sys
from pathlib import Path

from agentplane_runtime.app import create_app
from fastapi.testclient import TestClient

model_url, shop_url = sys.argv[1:]
model = {"kind": "model_provider", "name": "model", "base_url": model_url, "api_key_secret": "fake"}
shop = {"kind": "mcp_server", "name": "shop", "url": shop_url}
flow = json.loads(Path("clerk.json").read_text())
requests = [("resources", model), ("resources", shop), ("definitions", flow), ("definitions/clerk/deploy", None)]
with TestClient(create_app()) as runtime:
    for path, body in requests:
        response = runtime.post(f"/api/v1/{path}", json=body)
        assert response.is_success, response.text
    # The first request creates the table of tasks, and one of two concurrent first messages fails at that.
    listing = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks", "params": {}}
    response = runtime.post("/a2a/clerk/", json=listing, headers={"A2A-Version": "1.0"})
    assert "result" in response.json(), response.text
