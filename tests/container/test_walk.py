"""The walk of BRIDGE_DEMO.md with real containers: an agent is killed, a sidecar is killed, a sidecar is drained.

Each time a stock client gets its whole answer on the one stream that it opened at the gateway: an LLM agent's
report where each sidecar is a host of its own, and 60 pages where all share one volume or Postgres.
"""

from __future__ import annotations

import platform
import ssl
import sys

import httpx
import pytest

from tests.container.engine import IMAGES, PEERS, POSTGRES, SHARED, Project, Stack, run_command
from tests.container.walk import Walk, until
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(900)

KILL_AT = 4  # the first step after the invoice
READY_S = 60.0


def on(*stacks: Stack) -> pytest.MarkDecorator:
    """Runs a test on these stacks, and in CI on the first.

    Give each the same position in every call: pytest groups the tests by it.
    """
    return pytest.mark.parametrize(
        "project", matrix([(each,) for each in stacks]), ids=[stack.name for stack in stacks], indirect=True
    )


def report(capsys: pytest.CaptureFixture[str], what: str) -> None:
    with capsys.disabled():
        sys.stdout.write(f"\n{what}\n")
        sys.stdout.flush()


def begin(walk: Walk) -> tuple[str, str]:
    """Runs a task up to its kill. Returns the letters of its owner and of the standby."""
    walk.begin()
    walk.wait_for_pages(1)
    letters = walk.at_work()
    walk.wait_for_pages(KILL_AT)
    return letters


def is_green(verdict: str, calls_max: int) -> bool:
    _, is_report, calls = verdict.partition("WALK: GREEN: invoices sent: 1, model calls paid: ")
    return int(calls) <= calls_max if is_report else "WALK: GREEN: 60 of 60" in verdict


@on(PEERS)
def test_the_agents_image_lacks_our_package(project: Project) -> None:
    look = "from importlib.util import find_spec; print(find_spec('sidecar'), find_spec('bridge'))"
    assert project.run_in("agent-b", "python", "-c", look) == "None None\n"


@on(PEERS)
def test_the_image_runs_as_nobody_without_tools(project: Project, capsys: pytest.CaptureFixture[str]) -> None:
    look = "id -u; command -v pip pip3 gcc cc make; python -c 'import pip' 2>&1; touch /x /opt/dhp/x 2>&1; "
    look += "cat /proc/1/cmdline"
    said = project.run_in(project.stack.gateway, "sh", "-c", f"{look} || true")
    assert said.startswith("10001\n")
    assert "No module named 'pip'" in said
    assert said.count("Read-only file system") == 2
    assert "/pip" not in said
    assert "/make" not in said
    assert "cc\n" not in said
    assert said.split("\n")[-1].split("\0")[1].endswith("/dhp-sidecar")
    size = int(run_command(project.engine.cli, "image", "inspect", IMAGES["sidecar"], "--format", "{{.Size}}"))
    base = int(run_command(project.engine.cli, "image", "inspect", project.engine.base(), "--format", "{{.Size}}"))
    # 43 MB of it are the files for the volume /dhp. On arm64, SQLite needs further libraries.
    assert size - base < (225e6 if platform.machine() == "x86_64" else 345e6)
    report(capsys, f"image: {size / 1e6:.0f} MB, of which the base {base / 1e6:.0f} MB")


@on(PEERS)
def test_the_image_has_a_fixed_sqlite(project: Project) -> None:
    look = "from sidecar.store.sqlite.wal import has_reset_bug; print(has_reset_bug())"
    assert project.run_in(project.stack.gateway, "python", "-c", look).strip() == "False"


@on(PEERS, SHARED, POSTGRES)
def test_the_gateway_needs_tls_and_a_key(project: Project) -> None:
    gateway = project.stack.gateway
    env = dict(each.split("=", 1) for each in project.inspect(gateway)["Config"]["Env"])
    assert "DHP_SIDECAR_INSECURE" not in env
    context = ssl.create_default_context(cadata=project.run_in(gateway, "cat", "/run/cluster/ca.pem"))
    key = project.run_in(gateway, "cat", "/run/cluster/client.token").strip()
    body = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks", "params": {}}
    with httpx.Client(verify=context, trust_env=False, headers={"A2A-Version": "1.0"}, timeout=20) as web:
        card = web.get(env["DHP_SIDECAR_PUBLIC_URL"] + "/.well-known/agent-card.json").json()
        url = next(each["url"] for each in card["supportedInterfaces"] if each["protocolBinding"] == "JSONRPC")
        assert web.post(url, json=body).status_code == 401
        assert "result" in web.post(url, json=body, headers={"Authorization": f"Bearer {key}"}).json()


@on(PEERS, SHARED)
@pytest.mark.matrix
def test_the_agents_container_is_killed(walk: Walk, capsys: pytest.CaptureFixture[str]) -> None:
    victim, other = begin(walk)
    walk.kill(walk.agent(victim))
    cost = walk.takeover(walk.agent(other))
    verdict = walk.end()
    report(capsys, f"docker kill agent-{victim}: {cost}\n{verdict}")
    assert is_green(verdict, calls_max=6)
    assert walk.owners()[-2:] == [f"sidecar-{victim}", f"sidecar-{other}"]
    assert cost.called < 5000
    walk.project.start(walk.agent(victim))
    until(lambda: walk.project.ready(walk.service(victim)), READY_S, "the sidecar is ready again")


@on(PEERS, SHARED, POSTGRES)
def test_the_sidecars_container_is_killed(walk: Walk, capsys: pytest.CaptureFixture[str]) -> None:
    victim, other = begin(walk)
    walk.kill(walk.service(victim))
    cost = walk.takeover(walk.agent(other))
    verdict = walk.end()
    report(capsys, f"docker kill sidecar-{victim}: {cost}\n{verdict}")
    assert is_green(verdict, calls_max=7)
    assert walk.owners()[-2:] == [f"sidecar-{victim}", f"sidecar-{other}"]
    if walk.project.stack is SHARED:  # by the kernel's lock, which another container held, not by the lease
        assert (walk.moves()[-1][1], cost.called < 1500) == ("lock", True)
    else:  # nobody can tell: by the lease
        assert (walk.moves()[-1][1], 1500 < cost.called < 6000) == ("expired", True)
    walk.project.start(walk.service(victim))
    until(lambda: walk.project.ready(walk.service(victim)), READY_S, "the sidecar is ready again")


@on(PEERS, SHARED, POSTGRES)
def test_every_journal_verifies(project: Project) -> None:
    for service in project.stack.sidecars if project.stack is PEERS else [project.stack.gateway]:
        assert project.run_in(service, "dhp-sidecar", "verify")
    if project.stack is POSTGRES:
        for service in project.stack.sidecars:
            assert set(project.run_in(service, "ls", "-A", "/var/lib/dhp-sidecar").split()) <= {"record"}


@on(PEERS)
def test_the_secrets_stay_and_only_an_old_certificate_is_renewed(project: Project) -> None:
    def files() -> set[str]:
        listing = ("find", "/run/cluster", "-type", "f", "-printf", "%f %i %T@\\n")
        return set(project.run_in(project.stack.gateway, *listing).splitlines())

    def rewritten() -> set[str]:
        before = files()
        run_command(project.engine.cli, "start", "--attach", project.container("secret"))
        return {line.split()[0] for line in files() - before}

    assert rewritten() == set()
    project.compose("run", "--rm", "-T", "--entrypoint", "touch", "secret", "--date=2 days ago", "gateway.pem")
    assert rewritten() == {"gateway.pem", "gateway.key"}
