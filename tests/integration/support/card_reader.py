"""A client that verifies a card's signature with the SDK's own resolver and verifier.

    python card_reader.py URL PACKAGES PUBLIC_KEY_FILE…

For each key it prints the card's name and the key id, or the error. It runs on the current SDK and on the one
before 1.0; ``PACKAGES`` is where the current one finds its signing dependencies. It imports nothing from this
project.
"""

from __future__ import annotations

import asyncio
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx


async def read(url: str, key_file: str) -> str:
    resolver: Any = import_module("a2a.client").A2ACardResolver
    signing: Any = import_module("a2a.utils.signing")
    ids: list[str] = []

    def key_of(kid: str, _: str | None) -> bytes:
        ids.append(kid)
        return Path(key_file).read_bytes()

    verifier = signing.create_signature_verifier(key_of, ["ES256", "RS256", "EdDSA"])
    async with httpx.AsyncClient() as web:
        try:
            card = await resolver(web, url).get_agent_card(signature_verifier=verifier)
        except signing.InvalidSignaturesError as error:
            return str(error)
    return f"{card.name} {ids[0]}"


async def main(url: str, packages: str, *key_files: str) -> None:
    sys.path.append(packages)
    for each in key_files:
        sys.stdout.write(await read(url, each) + "\n")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
