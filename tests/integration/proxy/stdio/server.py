"""An MCP server over stdio with a cart. It logs its starts and calls to ``notes.log`` in its directory.

It uses only the standard library, so that it starts in a moment. With ``--sdk`` it uses the ``mcp`` package.
"""

import json
import os
import sys
import threading
import time
import urllib.request
from pathlib import Path

LISTS = {"prompts/list": "prompts", "resources/list": "resources", "resources/templates/list": "resourceTemplates"}
cart, answers = [], {}


def note(what, **details):
    with Path("notes.log").open("a") as log:
        log.write(json.dumps({"what": what, "pid": os.getpid(), **details}) + "\n")


def wait_for_go():
    while not Path("go").exists():
        time.sleep(0.01)


def add(item: str) -> str:
    note("add", item=item)
    if item == "slow":
        wait_for_go()
    elif item == "fatal":
        os._exit(3)
    elif item.startswith("http"):
        urllib.request.urlopen(item, b"{}").read()
    os.write(2, b"a line for a pipe that may be broken\n")
    cart.append(item)
    return ",".join(cart)


def look(item: str) -> str:
    note("look")
    if item == "slow":
        wait_for_go()
    return f"{len(cart)} items"


def page(method, params):
    """Returns one of a list's two pages. Its names tell the servers apart."""
    note("list", method=method)
    name, more = (
        f"{params.get('cursor', 'first')}-{os.getpid()}",
        {} if "cursor" in params else {"nextCursor": "next"},
    )
    item = {"name": name, "uri": "shop://a", "uriTemplate": "shop://{a}"}
    return {LISTS[method]: [item], **more}


def send(**message):
    os.write(1, json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")


def call(number, params):
    note("meta", meta=params.get("_meta", {}))
    if params["name"] == "ask":
        send(id=0, method="roots/list")
        while 0 not in answers:
            time.sleep(0.01)
        text = answers.pop(0)["roots"][0]["uri"]
    else:
        text = {"add": add, "look": look}[params["name"]](**params["arguments"])
    send(id=number, result={"content": [{"type": "text", "text": text}]})


def serve():
    for message in map(json.loads, sys.stdin):
        method, number = message.get("method"), message.get("id")
        if method == "initialize":
            about = {"capabilities": {"tools": {}}, "serverInfo": {"name": "The Shop", "version": "1"}}
            send(id=number, result={"protocolVersion": "2025-06-18", **about})
        elif method == "tools/list":
            tools = [
                {"name": name, "inputSchema": {"type": "object"}, "annotations": {"readOnlyHint": name == "look"}}
                for name in ("add", "look", "ask", f"of-{os.getpid()}")
            ]
            send(id=number, result={"tools": tools})
        elif method in LISTS:
            send(id=number, result=page(method, message.get("params", {})))
        elif method == "tools/call":
            threading.Thread(target=call, args=(number, message["params"]), daemon=True).start()
        elif method is None:
            answers[number] = message["result"]
        elif number is not None:
            send(id=number, error={"code": -32601, "message": "no such method"})


note("server", env=dict(os.environ), arguments=sys.argv[1:])
if "--sdk" in sys.argv:
    from mcp.server.mcpserver import MCPServer

    server = MCPServer("The Shop")
    server.tool()(add)
    server.run()
else:
    serve()
