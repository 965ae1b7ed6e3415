"""Shows the program the user's own network variables, while programs without the hook keep the sidecar's.

``os.environ`` is Python's copy of the environment. The hook changes only that copy. So ``.env`` files, clients and
tests see what they see alone, and native libraries and child processes still reach the proxy.
"""

import os

from . import runs
from .patching import Harmless, load, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

    from .patching import Function

HIDDEN = "DHP_PROXY_HIDDEN"
"""JSON: by variable, the sidecar's value, the user's, and the user's at the sidecar's start."""
HOOK = {
    name: os.environ.get(name, "")
    for name in ("DHP_PROXY", "DHP_PROXY_HOSTS", "DHP_PROXY_EXCEPT", "DHP_PROXY_OFFLINE", "DHP_RELAY_PYTHON")
}
"""The hook's own variables. A test may have cleared the environment by the time that they are needed."""

at_start: "dict[str, list[Any]]" = {}
"""The value of ``HIDDEN`` when this process started."""
native: "dict[str, str]" = {}
"""The sidecar's values in this process's real environment."""
_putenv_values: "dict[str, str | None]" = {}
"""The values that the program has put into the real environment, through ``os.environ`` or past it."""
_WATCHED = ("DHP_PROXY", "ALL_PROXY", "all_proxy")


class _JsonOptions:
    strict, parse_float, parse_int, parse_constant = True, float, int, str
    object_hook = object_pairs_hook = array_hook = None


def parse(text: str) -> "Any":
    """Parses JSON. It avoids the ``json`` package, which takes as long to import as Python to start."""
    try:
        return __import__("_json").make_scanner(_JsonOptions)(text, 0)[0]
    except Exception:  # that module is private, and may change
        return __import__("json").loads(text)


def show_users_values() -> None:
    """Puts the user's values back into ``os.environ``."""
    env: Any = os.environ
    # The sidecar has pointed the providers' variables at its routes, which only agents without a hook need.
    for name, value in parse(env.pop("DHP_PROXY_RESTORE", "") or "{}").items():
        env.pop(name, None) if value is None else env.update({name: value})
    at_start.update(parse(env.get(HIDDEN) or "{}"))
    for name, (ours, own, _) in at_start.items():
        if env._data.get(key := name.encode()) == os.fsencode(ours):
            native[name] = ours
            env._data.pop(key) if own is None else env._data.update({key: os.fsencode(own)})


def show_sidecars_values(_module: object = None) -> None:
    """Undoes ``show_users_values``, for a client that the hook cannot patch but that follows the variables."""
    data = os.environ._data  # type: ignore[attr-defined]
    data.update({name.encode(): os.fsencode(value) for name, value in native.items()})


def inherited() -> "dict[str, str]":
    """Returns the program's own view of the variables that a child process would inherit."""
    return {name: value for name, value in {**os.environ, **_putenv_values}.items() if value is not None}


def patch_os(module: "Any") -> None:
    """Covers the functions of ``os`` that change the environment or start a program."""
    putenv, unsetenv = module.putenv, module.unsetenv

    def changed(name: "Any", value: "Any") -> None:
        name = os.fsdecode(name)
        _putenv_values[name] = None if value is None else os.fsdecode(value)
        if name in at_start or (at_start and name in _WATCHED):
            with Harmless("programs without the hook may not be protected"):
                own = {each: _putenv_values.get(each, os.environ.get(each)) for each in (*at_start, *_WATCHED)}
                env: Mapping[str, str] = {each: text for each, text in own.items() if text is not None}
                native.clear()
                if own["DHP_PROXY"] == HOOK["DHP_PROXY"]:
                    native.update(load("children").network_variables(env))
                for each, text in (own | native).items():
                    unsetenv(each) if text is None else putenv(each, text)

    @wrap(module, "putenv")
    def put(original: "Function", name: "Any", value: "Any", /) -> None:
        original(name, value)
        changed(name, value)

    @wrap(module, "unsetenv")
    def unset(original: "Function", name: "Any", /) -> None:
        original(name)
        changed(name, None)

    def patch_start(name: str) -> None:
        @wrap(module, name)
        def start(original: "Function", *args: "Any", **kwargs: "Any") -> "Any":
            with Harmless("a child process may not be protected"):
                original, args = getattr(load("processes"), f"prepare_{name}")(original, *args, **kwargs)
            return original(*args, **kwargs)

    for each in ("execv", "execve", "posix_spawn", "posix_spawnp", "system"):
        if hasattr(module, each):
            patch_start(each)
    module.register_at_fork(after_in_child=runs.after_fork)
