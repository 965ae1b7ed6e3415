"""The variables that load ``sidecar/hook/jvm`` into the agent's JVM."""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Mapping
from pathlib import Path

from sidecar import hook
from sidecar.recorder.proxy.startup.environment import Grant, trust_bundle

OPTIONS = "JAVA_TOOL_OPTIONS"
OPTION = "DHP_JVM_OPTION"
"""Our part of ``OPTIONS``. The hooks for Python and Node take it out, because a JVM prints that variable."""


def jvm_variables(grant: Grant, env: Mapping[str, str], program: str) -> dict[str, str]:
    """Returns the variables that make a JVM use the proxy, if the one that ``program`` would start can do so.

    Raises:
        ConfigError: the file of the proxy's CA cannot be written.
    """
    jar = hook.JAR  # its path is the same at every start, and so is the output of a command that prints it
    if "=" in str(jar) or not grant.user.can(jar, os.R_OK):  # "=" would end the path
        jar = grant.directory / jar.name
        if not jar.exists():
            shutil.copyfile(hook.JAR, partial := jar.with_suffix(f".{secrets.token_hex(8)}"))
            partial.chmod(0o644)
            partial.replace(jar)
    if "=" in str(jar) or not _loads_agents(program, env):
        return {}
    option = '"-javaagent:{}"'.format(str(jar).replace('"', '"\'"\'"'))
    users = env.get(OPTIONS, "")
    return {
        OPTIONS: users if option in users else f"{option} {users}" if OPTIONS in env else option,
        OPTION: option,
        "DHP_PROXY_CA": str(trust_bundle(grant, ())),
    }


def _loads_agents(program: str, env: Mapping[str, str]) -> bool:
    """Whether the JVM has the module ``java.instrument``. ``jlink`` can leave it out, and it would not start."""
    path, home = env.get("PATH"), env.get("JAVA_HOME")
    own = shutil.which(program, path=path) if Path(program).name == "java" else None
    if not own and os.sep in program:  # jlink puts its script beside the JVM
        own = shutil.which(Path(program).resolve().parent / "java")
    usual = (home and shutil.which(Path(home, "bin", "java")), shutil.which("java", path=path))
    libraries = (Path(each).resolve().parent.parent / "lib" for each in ((own,) if own else usual) if each)
    return not any(any(each.glob("modules")) and not any(each.glob("libinstrument.*")) for each in libraries)
