"""The tool and the configuration of an Agno agent that Bindu serves."""

import os

import httpx

ROLES = {"user": "user", "agent": "assistant"}
CONFIG = {
    "author": "ada@example.com",
    "name": "clerk",
    "description": "Processes orders.",
    "deployment": {"url": f"http://127.0.0.1:{os.environ['PORT']}", "expose": False},
    "skills": [],
}


def place_order(item: str, note: str) -> str:
    """Makes one step of an order, and returns its receipt."""
    return httpx.post(f"{os.environ['SHOP']}/orders/{item}", content=note, timeout=120).text


def as_chat(messages):
    """Converts the A2A messages that a handler gets."""
    return [
        {"role": ROLES[message["role"]], "content": "".join(part.get("text", "") for part in message["parts"])}
        for message in messages
        if message["role"] in ROLES
    ]
