"""Who may do what: operation x binding x mode x caller, against real processes, before and after a takeover.

Each mode runs two agents, their sidecars and a gateway. The owner starts tasks at the first sidecar, which is then
killed together with its agent. In ``agent`` mode the expected answer of each cell is the agent's own.

In ``agent`` mode each cell is tried once, at the sidecar before the takeover or at the gateway after it. The other
modes differ only in how they name the caller, so each takes one version of each binding; those that keep callers
apart share the rest (``TURNS``). With ``MATRIX=full`` every cell is tried at the sidecar and the gateway before
the takeover, and at the gateway and the standby after it.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack

import pytest

from tests.integration.support.auth_modes import CALLERS, EXPIRED, MODES, OTHER, OWNER, RENEWED
from tests.integration.support.callers import (
    NO_HANDSHAKE,
    NOT_FOUND,
    OK,
    REFUSED,
    WIRES,
    Client,
    operations_of,
    start_agent,
    start_sidecar,
)
from tests.integration.support.stage import wait_for
from tests.matrix import matrix

NEW_TASK, UNLISTED = "SendMessage without a task", "not listed"
ORDER = ("Create", "Get", "List", "Subscribe", "Delete", "Send", "Cancel")
"""The order of a caller's operations: each one leaves its task fit for the later ones."""
SHOWN_MAX = 25
FULL = os.environ.get("MATRIX") == "full"
TURNS = {
    "agent": (WIRES[::2], WIRES[1::2]),
    "jwt": (["JSONRPC 1.0", "GRPC 0.3"], ["HTTP+JSON 1.0"]),
    "token": (["HTTP+JSON 1.0"], ["JSONRPC 1.0", "GRPC 0.3"]),
    "mtls": (["HTTP+JSON 0.3"], ["JSONRPC 0.3", "GRPC 1.0"]),
    "header": (["JSONRPC 0.3", "GRPC 1.0"], ["HTTP+JSON 0.3"]),
    "none": (["HTTP+JSON 1.0", "GRPC 1.0"], ["JSONRPC 0.3"]),
}
"""Each mode's wires before and after the takeover."""


def expected(mode, wire, caller, operation):
    """Returns the verdict for a cell of a mode in which the agent does not decide."""
    if mode == "none" or caller in (OWNER, RENEWED):
        return OK
    if caller == OTHER:
        return {"ListTasks": UNLISTED, "GetExtendedAgentCard": OK, NEW_TASK: OK}.get(operation, NOT_FOUND)
    # grpcio cannot ask for a certificate without demanding it.
    return NO_HANDSHAKE if mode == "mtls" and (caller == EXPIRED or wire.startswith("GRPC")) else REFUSED


def owners_tasks(server, mode, wires):
    """Starts, for each wire and caller, a running task and two that wait for input.

    The callers who are to be refused come first and share one set, which they must leave as it is.
    """
    with Client(server, mode.credentials[0], mode.ca) as owner:

        def started():
            return [*map(owner.start, ("work", "ask", "ask"))]

        tasks = {}
        for wire in wires:
            shared = started()
            for caller in reversed(CALLERS):
                tasks[wire, caller] = shared if mode.separates and caller != OWNER else started()
        return tasks


def answers(server, mode, tasks, hook):
    """Returns the answer to each cell: every caller tries every operation over every wire."""
    found = {}
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(server, each, mode.ca)) for each in mode.credentials]
        for (wire, caller), (running, *waiting) in tasks.items():
            client = clients[CALLERS.index(caller)]
            clients[0].call(WIRES[0], "CreateTaskPushNotificationConfig", running, hook=hook)
            for operation in sorted(
                operations_of(wire), key=lambda name: [*map(name.startswith, ORDER)].index(True)
            ):
                task = waiting[operation == "SendMessage"] if operation.startswith("Send") else running
                answer = client.call(wire, operation, task, hook=hook)
                if operation == "ListTasks" and answer.verdict == OK and task not in answer.text:
                    answer = answer._replace(verdict=UNLISTED)
                found[wire, caller, operation] = answer
            found[wire, caller, NEW_TASK] = client.call(wire, "SendMessage", word="reply")
            if found[wire, caller, "CancelTask"].verdict != OK:
                states = [*map(clients[0].state, (running, *waiting))]
                assert states == ["WORKING", "INPUT_REQUIRED", "INPUT_REQUIRED"], f"{caller} over {wire}: {states}"
    return found


def faults(place, found, wanted):
    """Describes each cell that has the wrong answer, or a 401 without a challenge."""
    for (wire, caller, operation), answer in found.items():
        unchallenged = answer.verdict == REFUSED and not answer.headers.get("www-authenticate")
        if answer.verdict != (right := wanted[wire, caller, operation]) or (unchallenged and "GRPC" not in wire):
            yield f"{place} | {wire} | {caller} | {operation}: {answer.verdict}, not {right}: {answer.text:.200}"


@pytest.mark.parametrize("name", matrix(MODES, ci=["jwt"]))
async def test_each_caller_gets_only_its_own_permissions(stage, name):
    mode = MODES[name](stage.directory)
    options = {"auth__mode": name, "push__allow": "127.0.0.1", **mode.options}
    agents = [start_agent(stage, *mode.agent) for _ in range(2)]
    first, gateway = (start_sidecar(stage, each, **options) for each in (agents[0], None))
    await stage.ready()
    hook = f"{agents[1].url}/hook"

    early, late = (WIRES, WIRES) if FULL else TURNS[name]

    def tried(server, wires):
        return answers(server, mode, owners_tasks(server, mode, wires), hook)

    before = {"sidecar": first, **({"gateway": gateway} if FULL else {})}
    found = {place: await asyncio.to_thread(tried, server, early) for place, server in before.items()}
    if name == "agent":
        direct = await asyncio.to_thread(tried, agents[1], WIRES)

    orphans = [await asyncio.to_thread(owners_tasks, server, mode, late) for server in before.values()]
    await stage.ready(standby := start_sidecar(stage, agents[1], **options))
    first.kill(), agents[0].kill()

    running = {each[0] for tasks in orphans for each in tasks.values()}

    async def taken_over():
        return await stage.metric(standby, "resumed") >= len(running)

    await wait_for(taken_over, 30, "the standby runs every task again")
    for (place, server), tasks in zip({"gateway": gateway, "standby": standby}.items(), orphans, strict=False):
        found[f"{place} after a takeover"] = await asyncio.to_thread(answers, server, mode, tasks, hook)

    cells = [cell for each in found.values() for cell in each]
    wanted = {cell: direct[cell].verdict if name == "agent" else expected(name, *cell) for cell in cells}
    wrong = [line for place, each in found.items() for line in faults(place, each, wanted)]
    if wrong:
        heading = f"{len(wrong)} of {len(cells)} cells are wrong in mode {name}:"
        pytest.fail("\n".join([heading, *wrong[:SHOWN_MAX]]), pytrace=False)
    await stage.verify()
