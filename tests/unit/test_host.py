"""The branches for macOS, against stand-ins for its calls, and the locks of both implementations."""

import errno
import fcntl
import os
import socket
import subprocess
import sys
import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from sidecar.store.sqlite.connection import connect
from sidecar.util import host

F_FULLFSYNC = 51


@pytest.fixture(params=[False, True], ids=["native", "portable"])
def either(request, monkeypatch):
    monkeypatch.setattr(host, "PORTABLE", request.param or sys.platform != "linux")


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


def test_sqlite_is_configured_to_flush_the_drives_cache(tmp_path):
    with closing(connect(tmp_path / "journal.db")) as connection:
        assert connection.execute("PRAGMA fullfsync").fetchone() == (1,)


def test_the_boot_id_of_macos_is_its_boot_session(monkeypatch):
    def sysctlbyname(name, value, *_):
        value.value = b"0A1B"
        return name != b"kern.bootsessionuuid"

    monkeypatch.setattr(host, "_LIBC", SimpleNamespace(sysctlbyname=sysctlbyname))
    assert host.boot_id() == "0a1b"


def test_a_files_location_on_macos_outlasts_a_change_of_its_device(monkeypatch, tmp_path):
    def location(**fields):
        with monkeypatch.context() as patch:
            patch.setattr(os, "fstat", lambda _: SimpleNamespace(**{"st_ino": 7, "st_birthtime": 1.5} | fields))
            return host.file_location(0, tmp_path / "none")

    assert location(st_dev=1) == location(st_dev=2) not in (location(st_ino=8), location(st_birthtime=2.5))


def test_mount_tables_are_read_in_both_forms():
    listed = (
        "/dev/disk3s1s1 on / (apfs, sealed, local, read-only, journaled)\n"
        "map auto_home on /System/Volumes/Data/home (autofs, automounted, nobrowse)\n"
        "//me@nas/team on /Volumes/our share (old) (smbfs, nodev, nosuid, mounted by me)\n"
        "nas:/export on /Volumes/plain (nfs)\n"
        "server:/export on /mnt/a b type nfs4 (rw,relatime)\n"
    )
    assert host.parse_mount_output(listed) == [
        ("/", "apfs"), ("/System/Volumes/Data/home", "autofs"), ("/Volumes/our share (old)", "smbfs"),
        ("/Volumes/plain", "nfs"), ("/mnt/a b", "nfs4"),
    ]  # fmt: skip


def test_the_root_is_among_the_mounts(either):
    assert "/" in dict(host.mounts())


def test_allocation_reserves_blocks_and_keeps_the_content(either, tmp_path):
    (file := tmp_path / "file").write_bytes(b"kept")
    with file.open("r+b") as opened:
        for size in (3 << 20, 10):
            host.allocate(opened.fileno(), size)
    assert (file.read_bytes()[:5], file.stat().st_size) == (b"kept\0", 3 << 20)
    assert file.stat().st_blocks * 512 >= 3 << 20


def test_a_locked_range_keeps_out_this_process_and_others(either, tmp_path):
    file = tmp_path / "lock"

    def free_elsewhere(start):
        code = f"import fcntl; fcntl.lockf(open({str(file)!r}, 'r+'), {fcntl.LOCK_EX | fcntl.LOCK_NB}, 1, {start})"
        return not subprocess.run([sys.executable, "-Sc", code], capture_output=True, check=False).returncode

    with file.open("w") as first, file.open("w") as second:
        a, b = host.RangeLocks(first.fileno()), host.RangeLocks(second.fileno())
        assert [a.try_lock(5, 1), a.try_lock(0, 5), b.try_lock(4, 3), b.try_lock(6, 1)] == [
            True,
            True,
            False,
            True,
        ]
        a.unlock_all()
        assert (free_elsewhere(5), free_elsewhere(6), b.try_lock(0, 6)) == (True, False, True)
        b.unlock_all()


def test_sockets_in_a_deep_directory_get_a_short_path_that_only_their_user_can_change(monkeypatch, tmp_path):
    monkeypatch.setattr(host, "PORTABLE", True)
    monkeypatch.setattr(host, "_SHORT_PATHS", tmp_path)
    (deep := tmp_path / ("d" * 120)).mkdir()
    assert deep.samefile(host.socket_directory(deep, -1))
    (tmp_path / f"dhp-sidecar-{os.geteuid()}").chmod(0o777)
    with pytest.raises(PermissionError):
        host.socket_directory(deep, -1)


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
        "from sidecar.util import host; print(host.uptime_s())"
    )
    printed = subprocess.check_output([sys.executable, "-c", code], env=os.environ | {host.VARIABLE: "0"})
    assert int(printed) == getattr(time, "CLOCK_BOOTTIME", 7)


def test_tcp_options_go_by_the_systems_names(monkeypatch):
    calls = []
    monkeypatch.setattr(host, "socket", SimpleNamespace(IPPROTO_TCP=socket.IPPROTO_TCP, TCP_KEEPALIVE=16))
    host.set_tcp_options(
        SimpleNamespace(setsockopt=lambda *a: calls.append(a)), TCP_KEEPIDLE=2, TCP_USER_TIMEOUT=9
    )
    assert calls == [(socket.IPPROTO_TCP, 16, 2)]


FORKS_BESIDE_GRPC = """
import os, grpc
from concurrent.futures import ThreadPoolExecutor
from sidecar.util import host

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
