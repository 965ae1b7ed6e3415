"""A takeover with the portable implementation, in processes from which Linux's own calls have been removed."""

import pytest

from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

WITHOUT_LINUX = """
import fcntl, os, socket, sys, time

for module, names in {
    time: "CLOCK_BOOTTIME", os: "posix_fallocate fdatasync pidfd_open pipe2 eventfd", fcntl: "F_OFD_SETLK",
    socket: "SOCK_CLOEXEC SOCK_NONBLOCK TCP_KEEPIDLE TCP_USER_TIMEOUT SO_ACCEPTCONN",
}.items():
    for name in names.split():
        vars(module).pop(name, None)


def refuse(event, arguments):
    if event in ("open", "os.listdir", "os.scandir", "socket.bind", "socket.sendto"):
        if "/psutil/" in sys._getframe(1).f_code.co_filename:  # it has its own implementation for each system
            return
        path = str(arguments[event.startswith("socket")])
        if path.startswith(("/proc", "/sys", "\\0")) and not path.endswith("boot_id"):
            if path != "/proc/stat":  # prometheus_client tries it, and does without
                print("LINUX ONLY", repr(path), file=sys.stderr)
            raise FileNotFoundError(path)


sys.addaudithook(refuse)
"""


@pytest.mark.matrix
async def test_a_task_survives_a_kill_without_linux_only_calls(stage, monkeypatch):
    agents = [stage.agent("long") for _ in range(2)]
    (site := stage.directory / "site").mkdir()
    (site / "sitecustomize.py").write_text(WITHOUT_LINUX)
    for name, value in {"DHP_PORTABLE": "1", "STAGE_FORK": "0", "PYTHONPATH": str(site)}.items():
        monkeypatch.setenv(name, value)
    a, gateway = stage.sidecar(agents[0]), stage.gateway()
    await stage.ready()
    seen = stage.send(gateway, "steps=10 pace=0.01 hold=5")
    await seen.at_least(4)
    b = stage.sidecar(agents[1])
    await stage.ready(b)
    a.kill()
    agents[0].kill()
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(10), whole(10))
    assert [line for each in (a, b, gateway) for line in each.lines() if "LINUX ONLY" in line] == []
    await stage.verify()
