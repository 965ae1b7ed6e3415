"""The branches for macOS, against stand-ins for its calls, and the locks of both implementations."""

import errno
import os
import socket
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest

from sidecar.base.util import host

F_FULLFSYNC = 51


@pytest.mark.parametrize(("failure", "calls"), [(0, [F_FULLFSYNC]), (errno.ENOTSUP, [F_FULLFSYNC, "fsync"])])
def test_a_flush_empties_the_drives_cache_where_the_file_system_can(monkeypatch, failure, calls):
    created = []

    def control(_, command):
        created.append(command)
        if failure:
            raise OSError(failure, "refused")

    monkeypatch.setattr(host, "PORTABLE", True)
    monkeypatch.setattr(host, "fcntl", SimpleNamespace(F_FULLFSYNC=F_FULLFSYNC, fcntl=control))
    monkeypatch.setattr(os, "fsync", lambda _: created.append("fsync"))
    host.flush_data(0)
    assert created == calls
    failure = errno.EIO
    with pytest.raises(OSError, match="refused"):
        host.flush(0)


@pytest.mark.skipif(sys.platform != "linux", reason="the number is Linux's")
def test_unsent_bytes_are_limited_where_python_has_no_name_for_the_option(monkeypatch):
    option = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    with socket.socket() as connection:
        host.set_tcp_options(connection, TCP_NOTSENT_LOWAT=4096)
        assert connection.getsockopt(socket.IPPROTO_TCP, option) == 4096


@pytest.mark.skipif(sys.platform != "linux", reason="the number is Linux's")
def test_uptime_counts_time_asleep_where_python_has_no_name_for_that_clock():
    code = (
        "import time; vars(time).pop('CLOCK_BOOTTIME', None); time.clock_gettime = lambda clock: clock; "
        "from sidecar.base.util import host; print(host.uptime_s())"
    )
    printed = subprocess.check_output([sys.executable, "-c", code], env=os.environ | {host.VARIABLE: "0"})
    assert int(printed) == getattr(time, "CLOCK_BOOTTIME", 7)


FORKS_BESIDE_GRPC = """
import os, grpc
from concurrent.futures import ThreadPoolExecutor
from sidecar.base.util import host

host.disable_grpc_fork_handlers()
server = grpc.server(ThreadPoolExecutor(1))
server.add_insecure_port("127.0.0.1:0")
server.start()
if not os.fork():
    print(len(os.listdir("/proc/self/task")), "GRPC_ENABLE_FORK_SUPPORT" in os.environ, flush=True)
    os._exit(0)
os.wait()
os._exit(0)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="counts threads in /proc")
def test_grpc_starts_no_threads_in_a_forked_child():
    env = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
    assert subprocess.check_output([sys.executable, "-c", FORKS_BESIDE_GRPC], env=env).split() == [b"1", b"False"]
