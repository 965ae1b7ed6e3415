"""The commands of docs/production.md lead to a deployment in which ``doctor`` finds no gap."""

import asyncio
import os
import re
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from sidecar.base.net.certs import Authority
from sidecar.testing import free_port
from sidecar.testing.postgres import find_binaries
from tests.integration.support.commands import command
from tests.integration.support.processes import ROOT

PAGE = (ROOT / "docs" / "production.md").read_text(encoding="utf-8")
ATTACH = "/var/lib/dhp-attach"


def topics(output, severity="gap"):
    return set(re.findall(rf"^{severity} +(\w+): .+\n  fix +\S", output, re.MULTILINE))


def turn_on_tls(server, directory):
    authority, data = Authority.create("database"), Path(server.query("SHOW data_directory")[0][0])
    (directory / "db-ca.pem").write_bytes(authority.pair.cert)
    pair = authority.issue("database", ["127.0.0.1"])
    for name, content in (("server.crt", pair.cert), ("server.key", pair.key)):
        (data / name).write_bytes(content)
        (data / name).chmod(0o600)
        os.chown(data / name, data.stat().st_uid, data.stat().st_gid)
    server.query("ALTER SYSTEM SET ssl = on")
    server.query("SELECT pg_reload_conf()")


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("promtool")), reason="needs curl and promtool")
async def test_the_page_leads_to_a_deployment_without_gaps(postgres_server, tmp_path):
    (home := tmp_path / "home").mkdir()
    turn_on_tls(postgres_server, home)
    shutil.copy(ROOT / "deploy/monitoring/alerts.yaml", home)
    page = PAGE.replace("0.0.0.0", "127.0.0.1")
    (home / "prometheus.yml").write_text(re.search(r"```yaml\n([^`]+)", page)[1])
    ports = {host: [str(free_port()) for _ in range(4)] for host in "ab"}
    for host, (*_, agent) in ports.items():
        options = re.search(r"```toml\n([^`]+)", page)[1].replace("9000", agent)
        (home / f"{host}.toml").write_text(options.replace(ATTACH, str(tmp_path / host)))
    script = ["set -e -o pipefail"]
    for block in re.findall(r"```console\n([^`]+)", PAGE):
        for host in "ba" if "$HOST" in block else "a":  # both hosts are this one, with ports of their own
            port, control, record, agent = ports[host]
            script.append(
                f"HOST={host}.example; export DHP_SIDECAR_PORT={port} DHP_SIDECAR_CONTROL_PORT={control}"
            )
            lines = re.sub(r"(?m)^\$ ", "", block).replace("8470", port).replace("8472", control)
            lines = lines.replace("sidecar.toml", f"{host}.toml --record-port {record}")
            lines = lines.replace(ATTACH, str(tmp_path / host))
            lines = lines.replace("agent.py", f"-m examples.echo --port {agent}")
            lines = re.sub(r"(https://|--host )(a\.example|\$HOST)", r"\g<1>127.0.0.1", lines)
            script.append(lines.replace("db.example", f"127.0.0.1:{postgres_server.port}"))
    env = {
        "PATH": f"{Path(sys.executable).parent}:{find_binaries()}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT),
        "HOME": str(home), "ADMIN_URL": postgres_server.url(), "DHP_SIDECAR_GRPC_PORT": "0",
        "RUNTIME_DIRECTORY": str(tmp_path),
    }  # fmt: skip
    with postgres_server.standby(synchronous=True), (tmp_path / "output").open("w") as output:
        shell = await asyncio.create_subprocess_exec(
            "bash",
            "-c",
            "\n".join(script),
            cwd=home,
            env=env,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            await asyncio.wait_for(shell.wait(), 170)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    shown = (tmp_path / "output").read_text()
    assert shell.returncode == 0, shown[-3000:]
    assert (topics(shown), topics(shown, "warning")) == (set(), {"agent"})
    assert "runs as the sidecar's user" in shown
    assert "a re-run repeats" not in shown


@pytest.mark.matrix
async def test_doctor_names_each_gap_of_a_default_sidecar(stage, postgres_url):
    sidecar = stage.sidecar(stage.agent("long"), store=postgres_url)
    await stage.ready()
    done = await command("doctor", "--production", "--control-port", sidecar.control.rpartition(":")[2])
    assert done.status == 1
    assert topics(done.out) == {"callers", "tls", "keys", "database", "replicas", "backups", "alerts", "reruns"}
