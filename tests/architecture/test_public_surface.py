"""What others rely on, locked: error codes, trees as drawn, and names that agents and operators use."""

from __future__ import annotations

import ast
import inspect
import re
import subprocess
import sys

import pytest

import bridge.errors
import sidecar.base.errors
from bridge.errors import BridgeError, InvariantViolation
from bridge.journal import TERMINAL, Kind
from sidecar.base.config import OPTIONS
from sidecar.base.errors import SidecarError
from tests.architecture.sources import ROOT, sources

TREES = ((bridge.errors, BridgeError), (sidecar.base.errors, SidecarError))


def classes(module: object, base: type[BaseException]) -> dict[str, type[BaseException]]:
    return {
        name: found
        for name, found in vars(module).items()
        if inspect.isclass(found) and issubclass(found, base) and found.__module__ == module.__name__  # type: ignore[attr-defined]
    }


@pytest.mark.parametrize(("module", "base"), TREES, ids=["bridge", "sidecar"])
def test_codes_are_stable_strings_used_once(module: object, base: type[Exception]) -> None:
    codes = [vars(kind).get("code") for kind in classes(module, base).values()]
    assert all(isinstance(code, str) and re.fullmatch(r"[a-z]+(_[a-z]+)*", code) for code in codes)
    assert len(set(codes)) == len(codes)


def test_an_invariant_violation_escapes_every_handler_of_ordinary_faults() -> None:
    assert not issubclass(InvariantViolation, Exception)
    assert issubclass(InvariantViolation, BaseException)


def test_nothing_of_ours_swallows_an_invariant_violation() -> None:
    wrong = [
        f"{source.name}:{number}"
        for source in sources("bridge", "sidecar")
        for number, line in enumerate(source.text.splitlines(), 1)
        if re.search(r"except\s*:|suppress\(BaseException\)", line)
    ]
    assert not wrong


def test_entry_kinds_match_those_in_released_exports() -> None:
    assert [str(kind) for kind in Kind] == [
        "dispatched", "answered", "bound", "claimed", "input", "event", "step", "spend", "call", "suspended",
        "orphaned", "rewound", "cancel", "push", "pushed", "review", "resolved", "voters", "completed", "failed",
        "canceled", "rejected", "reply", "expired",
    ]  # fmt: skip
    assert len(TERMINAL) == 6


def test_option_names_match_those_in_released_config_files() -> None:
    assert [row.name for row in OPTIONS] == [
        "agent.url", "agent.endpoint", "agent.binding", "agent.protocol_version",
        "agent.progress_limit_s", "agent.event_bytes_max", "agent.connect_timeout_s",
        "agent.probe_timeout_s", "agent.hang_limit_s", "agent.absent_timeout_s",
        "agent.start_timeout_s", "agent.exit_wait_s", "agent.streams_everything", "agent.omits_terminal_status",
        "agent.poll_interval_ms",
        "agent.keep_credentials", "agent.authorization_file", "agent.ca_file", "attach", "user",
        "host", "port", "public_url", "allowed_hosts", "gateway", "name", "group", "mode",
        "store.url", "store.on_failure", "store.bytes_max",
        "control_port", "notify", "console_url", "grpc_port", "public_grpc", "peers",
        "pair", "join", "peer_port", "peer_host", "cluster_secret", "cluster_secret_file",
        "cluster_secret_fallback_file", "secret_key_file",
        "encrypt_content", "operator_token_file", "config",
        "insecure", "unrecorded", "drain_s",
        "auth.mode", "auth.issuer", "auth.audience", "auth.jwks_url", "auth.algorithms",
        "auth.jwks_refresh_s", "auth.token_file", "auth.header", "auth.trusted_proxies",
        "auth.forward_credentials", "auth.revision", "auth.jwt.require",
        "limits.requests_per_s", "limits.running_tasks", "limits.open_streams",
        "tls.cert_file", "tls.key_file", "tls.ca_file", "tls.client_ca_file", "tls.ports",
        "tls.require_client_certs",
        "log.format", "log.level", "log.colour", "lease.ttl_ms", "lease.margin_ms",
        "takeover.attempts_max", "takeover.stagger_ms", "takeover.refused_is_dead",
        "queue.running_max", "queue.waiting_max",
        "conversation.restore", "conversation.replay_timeout_s",
        "front.keep_alive_s",
        "front.idle_limit_s", "front.request_bytes_max", "front.connections_max", "front.body_timeout_s",
        "front.reader_timeout_s", "front.card_key_file", "front.card_signatures",
        "memory.bytes_max", "memory.wait_s",
        "journal.idempotency_window_s", "journal.unacknowledged_s",
        "journal.retention_days", "journal.task_bytes_max", "push.allow",
        "push.receivers_max", "push.timeout_s", "push.patience_s",
        "push.end_patience_s",
        "record.routes", "record.hosts", "record.except_hosts", "record.disabled", "record.requests",
        "record.no_requests", "record.port", "record.directory",
        "record.idempotent", "record.repeatable", "record.effects", "record.functions", "record.commands",
        "record.on_divergence",
        "record.masks", "record.max_tokens",
        "record.max_usd", "record.answer_bytes_max",
        "children.outlive_parent", "children.depth_max", "children.first_contact_s",
        "workspace.directory", "workspace.exclude", "workspace.bytes_max", "workspace.wait_s",
        "workspace.state_directory",
    ]  # fmt: skip


def is_log_line(called: ast.expr) -> bool:
    return isinstance(called, ast.Attribute) and isinstance(called.value, ast.Name) and called.value.id == "log"


def test_every_log_line_about_a_task_carries_task_and_fence() -> None:
    wrong = []
    for source in sources("sidecar"):
        for node in ast.walk(source.tree):
            if not (isinstance(node, ast.Call) and is_log_line(node.func) and node.args):
                continue
            message = ast.unparse(node.args[0]).strip("'\"")
            extra = next((ast.unparse(word.value) for word in node.keywords if word.arg == "extra"), "")
            carried = "_extra(" in extra or ("'task'" in extra and "'fence'" in extra)
            if message.startswith("task %s") and not carried:
                wrong.append(f"{source.name}:{node.lineno}: {message}")
    assert not wrong, "give them extra={'task': …, 'fence': …}:\n" + "\n".join(wrong)


def test_reading_help_needs_no_server_libraries() -> None:
    script = "import sys, sidecar.cli; sidecar.cli.build(); print(*sorted(set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
    assert not set(done.stdout.split()) & {
        "sqlalchemy",
        "uvicorn",
        "starlette",
        "aiohttp",
        "a2a",
        "prometheus_client",
        "shtab",
    }


def test_the_agent_helper_needs_no_server_libraries() -> None:
    script = "import sys, sidecar.worker; print(*sorted(set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
    assert not set(done.stdout.split()) & {"sqlalchemy", "uvicorn", "starlette", "aiohttp", "httpx", "alembic"}
