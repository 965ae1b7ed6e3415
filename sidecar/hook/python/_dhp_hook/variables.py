"""Shows the program the user's own network variables, while programs without the hook keep the sidecar's.

``os.environ`` is Python's copy of the environment. The hook changes only that copy. So ``.env`` files, clients and
tests see what they see alone, and native libraries and child processes still reach the proxy.

``DHP_PROXY_HIDDEN`` holds both sets. The sidecar's values return if a client cannot be patched, such as niquests.
Under ``dhp-sidecar test`` nothing is hidden, so that no library can get past the proxy.
"""

import os

from .lazy import Any

HIDDEN = "DHP_PROXY_HIDDEN"
"""Lets the hook show a program the values that the user gave to the variables which the sidecar has overridden.

It is a JSON object that maps each such name to three values: the one that the sidecar has set, the one to show the
program, and the one that the user had set when the sidecar started. The last two are null for an unset variable.
"""
HOOK = {
    name: os.environ.get(name, "")
    for name in (
        "DHP_PROXY", "DHP_PROXY_EXCEPT", "DHP_PROXY_OFFLINE", "DHP_PROXY_STRICT",
        "DHP_RELAY_PYTHON", "DHP_COMMANDS", "DHP_HOOK_CHILD", "DHP_HOOK_FUNCTIONS",
    )
}  # fmt: skip
"""The hook's own variables. A test may have cleared the environment by the time that they are needed."""

at_start: "dict[str, list[Any]]" = {}
"""The value of ``HIDDEN`` when this process started."""
hash_seed: "dict[str, str]" = {}
"""The sidecar's hash seed. It is secret, so only the agent's own Python processes get it."""
shells: "dict[str, str]" = {}
"""The sidecar's variables that lead a program's shells to the stand-in."""
native: "dict[str, str]" = {}
"""The sidecar's values in this process's real environment."""
putenv_values: "dict[str, str | None]" = {}
"""The values that the program has put into the real environment, through ``os.environ`` or past it."""
INJECTOR = "/dhp-inject.so"
WATCHED = ("DHP_PROXY", "ALL_PROXY", "all_proxy")


class _JsonOptions:
    strict, parse_float, parse_int, parse_constant = True, float, int, str
    object_hook = object_pairs_hook = array_hook = None


def parse(text: str) -> Any:
    """Parses JSON. It avoids the ``json`` package, which takes as long to import as Python to start."""
    try:
        return __import__("_json").make_scanner(_JsonOptions)(text, 0)[0]
    except Exception:  # that module is private, and may change
        return __import__("json").loads(text)


def show_users_values() -> None:
    """Puts the user's values back into ``os.environ``."""
    env: Any = os.environ
    if env.pop("DHP_HOOK_SEED", "") and "PYTHONHASHSEED" in env:
        hash_seed.update(PYTHONHASHSEED=env.pop("PYTHONHASHSEED"), DHP_HOOK_SEED="1")
    # The sidecar has pointed the providers' variables at its routes, which only agents without a hook need.
    for name, value in parse(env.pop("DHP_PROXY_RESTORE", "") or "{}").items():
        if name.startswith(("SHELL", "BASH_ENV", "DHP_USERS_SHELL")) and name in env:
            shells[name] = env[name]
        env.pop(name, None) if value is None else env.update({name: value})
    # A JVM prints its options, and a tool's output must be as it is alone.
    if (option := env.pop("DHP_JVM_OPTION", "")) and (options := env.pop("JAVA_TOOL_OPTIONS", None)) not in (
        None,
        option,
    ):
        env["JAVA_TOOL_OPTIONS"] = options.replace(f"{option} ", "").replace(option, "")
    env.pop("DHP_PROXY_CA", None)
    at_start.update(parse(env.get(HIDDEN) or "{}"))
    for name, (ours, own, _) in at_start.items():
        if env._data.get(key := name.encode()) == os.fsencode(ours):
            native[name] = ours
            env._data.pop(key) if own is None else env._data.update({key: os.fsencode(own)})


def show_sidecars_values() -> None:
    """Undoes ``show_users_values``, for a client that the hook cannot patch but that follows the variables."""
    data = os.environ._data  # type: ignore[attr-defined]
    data.update({name.encode(): os.fsencode(value) for name, value in native.items()})


def end_injection() -> None:
    """Keeps the library that restores the hook's variables from tools. A sandbox may be unable to load it."""
    libraries = os.environ.get("LD_PRELOAD", "").split(":")
    others = [each for each in libraries if not each.endswith(INJECTOR)]
    if others != libraries:
        os.environ.update(LD_PRELOAD=":".join(others)) if others else os.environ.pop("LD_PRELOAD")


def inherited() -> "dict[str, str]":
    """Returns the program's own view of the variables that a child process would inherit."""
    return {name: value for name, value in {**os.environ, **putenv_values}.items() if value is not None}
