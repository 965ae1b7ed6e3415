"""A schema-based fuzzer for both HTTP bindings. It needs ``schemathesis``, installed separately.

    python -m tests.malformed.openapi --minutes 10 [--schemathesis PROGRAM]

A2A has no OpenAPI description, so one is generated from the SDK's protocol buffers, independently of the sidecar's
tables. Exit code 1 means that a fault was found.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Any

from a2a.types import a2a_pb2

from tests.integration.support.stage import Stage, message, staged
from tests.malformed.campaign import Siege
from tests.malformed.deployment import alone

Json = dict[str, Any]

_HTTP = import_module("google.api.annotations_pb2").http
_BEHAVIOUR = import_module("google.api.field_behavior_pb2")
_VARIABLE = re.compile(r"\{(\w+)(?:=\*)?\}")
_WELL_KNOWN: dict[str, Json] = {
    "Struct": {"type": "object"}, "Value": {}, "Timestamp": {"type": "string", "format": "date-time"},
}  # fmt: skip


def described(tasks: list[str]) -> Json:
    """Every operation at ``/rest`` and at ``/rpc``; the ids of these tasks are among those that are asked for."""
    paths: Json = {}
    calls = []
    for method in a2a_pb2.DESCRIPTOR.services_by_name["A2AService"].methods:
        call = {"jsonrpc": {"const": "2.0"}, "id": {"type": ["string", "integer"]}}
        call |= {"method": {"const": method.name}, "params": _object(method.input_type, tasks)}
        calls.append({"type": "object", "properties": call, "required": [*call]})
        for path, verb, operation in _routes(method, tasks):
            paths.setdefault(f"/rest{path}", {})[verb] = operation
    paths["/rpc"] = {"post": _operation([], {"anyOf": calls})}
    return {"openapi": "3.1.0", "info": {"title": "A2A", "version": "1.0"}, "paths": paths}


def _routes(method: Any, tasks: list[str]) -> Iterator[tuple[str, str, Json]]:
    first = method.GetOptions().Extensions[_HTTP]
    for rule in (first, *first.additional_bindings):
        verb = rule.WhichOneof("pattern")
        in_path, parameters = _VARIABLE.findall(getattr(rule, verb)), []
        for field in method.input_type.fields:
            schema = _member(field, tasks)
            if field.name in in_path:
                parameters.append({"name": field.name, "in": "path", "required": True, "schema": schema})
            elif not rule.body:
                parameters.append({"name": field.json_name, "in": "query", "schema": schema})
        body = _object(method.input_type, tasks) if rule.body else None
        yield _VARIABLE.sub(r"{\1}", getattr(rule, verb)), verb, _operation(parameters, body)


def _operation(parameters: list[Json], body: Json | None) -> Json:
    sent = {"requestBody": {"required": True, "content": {"application/json": {"schema": body}}}} if body else {}
    return {"parameters": parameters, **sent, "responses": {"default": {"description": "any but a fault"}}}


def _object(kind: Any, tasks: list[str]) -> Json:
    if kind.name in _WELL_KNOWN:
        return _WELL_KNOWN[kind.name]
    members = {each.json_name: _member(each, tasks) for each in kind.fields}
    required = [
        each.json_name
        for each in kind.fields
        if _BEHAVIOUR.REQUIRED in each.GetOptions().Extensions[_BEHAVIOUR.field_behavior]
    ]
    return {"type": "object", "properties": members, "required": required}


def _member(field: Any, tasks: list[str]) -> Json:
    if field.message_type:
        one = _object(field.message_type, tasks)
    elif field.enum_type:
        one = {"enum": [*field.enum_type.values_by_name]}
    elif field.name in ("id", "task_id"):
        one = {"anyOf": [{"enum": tasks}, {"type": "string"}]}
    else:
        one = {"type": {field.TYPE_BOOL: "boolean", field.TYPE_INT32: "integer"}.get(field.type, "string")}
    return {"type": "array", "items": one} if field.is_repeated else one


async def fuzzed(stage: Stage, program: str, seconds: float) -> int:
    """One seed after the other, until the time is over or one has found something."""
    sidecar = await alone(stage)
    siege, until = Siege(sidecar, 0), time.monotonic() + seconds
    # Finished ones: a subscription to any other rightly never ends.
    tasks = [(await stage.rpc(sidecar, "SendMessage", message("hi")))["task"]["id"] for _ in range(3)]
    (stage.directory / "a2a.json").write_text(json.dumps(described(tasks)))
    before, status = siege.stands(), 0
    for seed in count(1):
        fuzzer = await asyncio.create_subprocess_exec(
            program, "run", "a2a.json", f"--url={sidecar.url}", "--header=A2A-Version: 1.0", f"--seed={seed}",
            "--checks=not_a_server_error", "--phases=coverage,fuzzing", "--request-timeout=10",
            "--suppress-health-check=all", cwd=stage.directory,
        )  # fmt: skip
        if (status := await fuzzer.wait()) or time.monotonic() > until:
            break
    # Over JSON-RPC a fault of the server has status 200: the log tells of it.
    after, found = await siege.leaves_nothing(before), siege.log_faults()
    sys.stdout.write("\n".join([f"before {before}, after {after}", f"{len(found)} in the log", *found[:20], ""]))
    return 1 if found or status else 0


async def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--schemathesis", default="schemathesis", metavar="PROGRAM", help="its absolute path")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        async with staged(Path(directory)) as stage:
            return await fuzzed(stage, given.schemathesis, given.minutes * 60)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
