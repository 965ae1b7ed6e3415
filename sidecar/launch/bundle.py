"""The files with which any image attaches: ``attach.so``, and a Python with its libraries and our code.

The sidecar's image makes them with ``python -m sidecar.launch.bundle``, which needs gcc and patchelf. A sidecar
copies them into the volume that it shares with its agent. Each build has a directory of its own there, so the
files of a running agent are never overwritten.

``python -m sidecar.launch.bundle whole`` fills a volume with the whole sidecar, for ``test`` in any image.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path

from sidecar import __version__, hook
from sidecar.launch.directory import LIBRARY

MOUNT = Path("/dhp")
"""Where the agent's container has the volume. A program names its loader by an absolute path."""
PACKAGES = ("bridge", "certifi", "orjson", "psutil", "sidecar")
_BUILT = Path(sys.prefix, "share", "dhp-sidecar")
_SITE = Path(sysconfig.get_path("platlib"))
_PYTHON = Path("bin", "dhp-python")
_PREFIX, _INJECTOR = "runtime-", "dhp-inject.so"
_UNUSED = shutil.ignore_patterns(
    "__pycache__", "*-packages", "config-*", "sitecustomize.py", "test", "tests", "idlelib", "ensurepip",
    "distutils", "pydoc_data", "turtle*", "*tkinter*", "*curses*", "*dbm*", "readline*", "nis.*",
    "lib2to3", "_test*", "_codecs_*",
)  # fmt: skip
_IMPORTS = """
import pkgutil, runpy, sidecar.host.agent_side, sidecar.hook.commands
import sidecar.launch.advice, sidecar.launch.attach, sidecar.recorder.proxy.startup.setup
import sidecar.hook.relay
for package in (sidecar.host.agent_side, sidecar.hook.commands):
    for each in pkgutil.iter_modules(package.__path__):
        if each.name not in ("client", "namespace", "__main__"):
            __import__(f"{package.__name__}.{each.name}")
"""
"""Proves that the keeper's modules need nothing else, and compiles them: the volume is read-only."""


def is_built() -> bool:
    """Returns whether this installation has a bundle, as that of our image has."""
    return _BUILT.is_dir()


def injection(python: str, env: Mapping[str, str]) -> dict[str, str]:
    """Returns the variable that loads ``inject.c`` beside the user's libraries, if this Python is a bundle's."""
    if Path(python).name != _PYTHON.name:
        return {}
    ours = str(Path(python).parents[1] / _INJECTOR)
    return {"LD_PRELOAD": ":".join(filter(None, [env.get("LD_PRELOAD"), ours]))}


def publish(directory: Path, *, is_in_use: bool) -> None:
    """Copies this installation's bundle, if it has one. Older ones are removed unless a keeper ``is_in_use``.

    Raises:
        OSError: the directory cannot be written.
    """
    for built in _BUILT.glob(f"{_PREFIX}*"):
        with tempfile.TemporaryDirectory(prefix=f"{_PREFIX}partial-", dir=directory) as partial:
            if not (directory / built.name).exists():
                shutil.copytree(built, Path(partial, built.name)).rename(directory / built.name)
            Path(shutil.copy(built / LIBRARY, partial)).replace(directory / LIBRARY)
        for older in () if is_in_use else directory.glob(f"{_PREFIX}*"):
            if older.name != built.name:
                shutil.rmtree(older, ignore_errors=True)


def publish_whole() -> None:
    """Copies the bundle to ``MOUNT`` with all our dependencies, and adds the command ``dhp-sidecar``."""
    publish(MOUNT, is_in_use=True)
    [root] = (MOUNT / each.name for each in _BUILT.glob(f"{_PREFIX}*"))
    packages, command = root / "packages", MOUNT / "dhp-sidecar"
    shutil.copytree(_SITE, packages, dirs_exist_ok=True)
    command.write_text(
        f"#!{root / _PYTHON} -I\n"
        f"import runpy, sys\n"
        f"sys.path.append({str(packages)!r})\n"
        f"runpy.run_module('sidecar.cli', run_name='__main__')\n"
    )
    command.chmod(0o755)


def build() -> None:
    """Makes the bundle from the running Python, at ``MOUNT``, and moves it into the installation."""
    root = MOUNT / f"{_PREFIX}{__version__}-{secrets.token_hex(4)}"
    python, standard = root / _PYTHON, Path(sysconfig.get_path("stdlib"))
    modules = root / "lib" / standard.name
    shutil.copytree(standard, modules, ignore=_UNUSED)
    for name in PACKAGES:
        skipped = shutil.ignore_patterns("__pycache__", "tests")
        shutil.copytree(import_module(name).__path__[0], modules / name, ignore=skipped)
    python.parent.mkdir()
    shutil.copy(sys.executable, python)
    needed = _run("ldd", Path(sys.executable).resolve(), *modules.rglob("*.so"), *_SITE.rglob("*.so"))
    for library in set(re.findall(r"(/\S+) \(0x", needed)):
        if not library.startswith(str(_SITE)):
            shutil.copy(library, root / "lib")
    # The C library loads this one by name, when a thread ends.
    shutil.copy(_run("gcc", "-print-file-name=libgcc_s.so.1"), root / "lib")
    for each in (*modules.rglob("*.so"), *root.glob("lib/libpython*")):
        _run("patchelf", "--remove-rpath", each)
    loader = root / "lib" / Path(_run("patchelf", "--print-interpreter", python)).name
    # Unlike RUNPATH, RPATH holds for every library, and goes before an image's LD_LIBRARY_PATH.
    _run("patchelf", "--force-rpath", "--set-rpath", root / "lib", python)
    _run("patchelf", "--set-interpreter", loader, python)
    _compile("attach.c", root / LIBRARY, PYTHON=str(python), DIRECTORY=str(MOUNT))
    loading = {name: value.replace(str(_SITE), str(modules)) for name, value in hook.environment({}).items()}
    _compile("inject.c", root / _INJECTOR, PYTHON_HOOK=loading["PYTHONPATH"], NODE_HOOK=loading["NODE_OPTIONS"])
    _run(python, "-I", "-c", _IMPORTS)
    # An image's layers and a volume need not keep the times by which Python checks compiled files.
    used = [each.parent.parent / f"{each.name.partition('.')[0]}.py" for each in modules.rglob("*.pyc")]
    _run(sys.executable, "-m", "compileall", "-qf", "--invalidation-mode", "unchecked-hash", *used)
    _BUILT.mkdir(parents=True)
    shutil.move(root, _BUILT)


def _compile(source: str, library: Path, **texts: str) -> None:
    _run(
        "gcc", "-shared", "-fPIC", "-nostdlib", "-ffreestanding", "-fno-stack-protector", "-O1", "-Wall",
        "-Werror", *(f"-D{name}={json.dumps(text)}" for name, text in texts.items()),
        "-o", library, Path(__file__).with_name(source),
    )  # fmt: skip


def _run(*command: str | os.PathLike[str]) -> str:
    return subprocess.check_output(command, text=True).strip()  # noqa: S603 - fixed programs


if __name__ == "__main__":
    publish_whole() if sys.argv[1:] == ["whole"] else build()
