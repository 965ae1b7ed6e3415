"""Watches an agent with strace, and finds the writes and connections that its journals do not explain.

It shares no rule with the hook or the gate. strace uses ptrace, so commands keep their seccomp listener.
"""

import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import psutil
import pytest

from tests.overlay import ROOT

_WRITES = {"write", "writev", "pwrite64", "pwritev", "pwritev2", "ftruncate", "fallocate", "sendfile"}
_SENDS = {"connect", "sendto", "sendmsg", "sendmmsg"}
_COPIES = {"copy_file_range", "splice"}
_OPENS = {"open", "openat", "openat2"}
_LINKS = {"link", "linkat", "symlink", "symlinkat"}
_CHANGES = {"creat", "truncate", "rename", "renameat", "renameat2", "mkdir", "mkdirat"}
_REMOVALS = {"unlink", "unlinkat", "rmdir"}
_FORKS = {"clone", "clone3", "fork", "vfork"}
_CALLS = {*_WRITES, *_SENDS, *_COPIES, *_OPENS, *_LINKS, *_CHANGES, *_REMOVALS, *_FORKS}
_CALLS |= {"mmap", "seccomp", "execve", "chdir", "fchdir"}
_LINE = re.compile(r"^(\w+)\((.*)\) += (\d.*|-1 EINPROGRESS.*)$", re.MULTILINE)
_DESCRIPTOR = re.compile(r"\d+<((?:->|[^<>])*)")
_PATH = re.compile(r'(?:<([^>]*)>, )?"([^"]*)"')
_NO_FILE = re.compile(r"/dev/(?!shm/)|/proc/|/memfd:")
_PROGRAM_RULES = ("coding-agent", "replayed-agent", "housekeeping")


def require_strace():
    """Skips the test unless strace can attach to a process that it has not started."""
    if not shutil.which("strace"):
        pytest.skip("this test needs strace")
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other,
        subprocess.Popen(["strace", "-p", str(other.pid)], stderr=subprocess.PIPE, text=True) as tracer,
    ):
        said = tracer.stderr.readline()
        other.kill()
    if "attached" not in said:
        pytest.skip(f"strace may not attach here: {said}")


class Trace:
    """Watches all processes of a served agent, and those that they start, while it is entered."""

    def __init__(self, served, directory):
        self._served, self._directory = served.ready(), directory
        family = served.family()
        agent = next(each for each in family if served.agent_port in _ports(each))
        self._processes, self._cwd = [agent, *agent.children(recursive=True)], agent.cwd()
        self._own_ports = {served.agent_port, *_ports(family[0])}
        self._own_paths = [str(served.log_file), f"{served.home}/.local/state/dhp-sidecar", f"{ROOT}/sidecar/hook"]
        self._own_paths += filter(None, (each.laddr for each in family[0].net_connections("unix")))

    def __enter__(self):
        self._directory.mkdir()
        calls = ",".join(f"?{each}" for each in _CALLS)
        command = ["strace", "-ff", "-yy", "-s1", f"-etrace={calls}", "-o", self._directory / "pid"]
        with (said := self._directory / "errors").open("w") as errors:
            self._tracer = subprocess.Popen(
                [*command, *(f"-p{each.pid}" for each in self._processes)], stderr=errors
            )
        while not all(str(each.pid) in said.read_text() for each in self._processes):
            assert self._tracer.poll() is None, said.read_text()
            time.sleep(0.01)
        return self

    def __exit__(self, *_):
        self._tracer.terminate()
        self._tracer.wait()

    def uses(self):
        """Returns each path and address that was used outside recorded commands, and whether by a program."""
        files = self._directory.glob("pid.*")
        threads = {each.suffix[1:]: _LINE.findall(each.read_text(errors="replace")) for each in files}
        started = {result for lines in threads.values() for name, _, result in lines if name in _FORKS}
        found, waiting = set(), [(pid, self._cwd, False) for pid in threads.keys() - started]
        while waiting:
            pid, cwd, is_program = waiting.pop()
            for name, arguments, result in threads.pop(pid, ()):
                cwd = next(iter(re.findall(r"AT_FDCWD<([^>]*)>", arguments)), cwd)
                if "NEW_LISTENER" in arguments:  # this thread starts a recorded command
                    break
                if name in _FORKS:
                    waiting.append((result, cwd, is_program))
                elif name == "execve":
                    is_program = True
                elif name.endswith("chdir"):
                    cwd = Path(cwd, re.search(r'["<](.*)[">]', arguments)[1])
                else:
                    found.update((each, is_program) for each in self._targets(name, arguments, result, cwd))
        assert any(_port(each) in self._own_ports for each, _ in found), "strace has seen no call to the proxy"
        return {use for use in found if not _NO_FILE.match(use[0]) and _port(use[0]) not in self._own_ports}

    def _targets(self, name, arguments, result, cwd):
        if name in _CHANGES | _REMOVALS | _LINKS:
            paths = [_real(Path(base or cwd, path)) for base, path in _PATH.findall(arguments)]
            return paths[-1:] if name in _LINKS else paths
        if name in _OPENS:
            return _DESCRIPTOR.findall(result)[:1] if re.search("O_TRUNC|O_CREAT", arguments) else []
        if name == "connect" and "<UDP" in arguments:  # it sends nothing
            return []
        if address := re.search(r'port=htons\((\d+)\).*?"([^"]+)"', arguments):
            return [f"{address[2]}:{address[1]}"]
        if path := re.search(r'sun_path=(@?)"([^"]+)"', arguments):
            return [f"@{path[2]}" if path[1] else _real(Path(cwd, path[2]))]
        if name == "mmap" and "PROT_WRITE, MAP_SHARED" not in arguments:
            return []
        target = [*_DESCRIPTOR.findall(arguments), "", ""][name in _COPIES]
        if ends := re.fullmatch(r"(?:TCP|UDP)\w*:\[(.*)->(.*)\]", target):
            return [] if _port(ends[1]) in self._own_ports else [ends[2]]
        return [target] if target.startswith("/") else []

    def unexplained(self, tasks, workspace=None):
        """Returns the uses that are no step, and that these tasks' verdicts call neither unrecorded nor exempt."""
        names, rules = {*self._own_paths, *([workspace] if workspace else ())}, set()
        directories = set()  # a new one explains those above it, but no file in it
        for task in tasks:
            protection = self._served.protection(task)
            for each in (*protection["uses"], *protection["exemptions"]):
                if each["verb"] == "created":
                    directories |= {each["name"], *map(str, Path(each["name"]).parents)}
                else:
                    names.add(each["name"])
            names |= {*protection["repeatable"], *self._served.databases(task)}
            rules |= {(each["verb"], each["rule"]) for each in protection["exemptions"]}
        has_bytecode = any(rule == "bytecode" for _, rule in rules)  # it is journalled once for all files
        has_program = any(("started", each) in rules for each in _PROGRAM_RULES)
        private = (f"{self._served.home}/.", f"{self._served.temporary}/")  # all that such a program may change
        return sorted({
            use
            for use, is_programs in self.uses()
            if not (has_bytecode and "/__pycache__" in use)
            if not (has_program and is_programs and use.startswith(private))
            if use not in directories and not any(_explains(name, use) for name in names)
        })  # fmt: skip


def _real(path):
    if path.is_relative_to("/proc/self"):  # here it would lead to the checker's own files
        return str(path)
    return os.path.normpath(path.parent.resolve() / path.name)


def _explains(name, use):
    """A directory stands for its files, and a database for its side files."""
    return re.fullmatch(rf"{re.escape(name.removeprefix('sql:'))}(/.*|-wal|-shm|-journal)?", use)


def _port(address):
    return int(found[1]) if (found := re.fullmatch(r"[^/].*:(\d+)", address)) else None


def _ports(process):
    return {each.laddr.port for each in process.net_connections("tcp") if each.status == psutil.CONN_LISTEN}
