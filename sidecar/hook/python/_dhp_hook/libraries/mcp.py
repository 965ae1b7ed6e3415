"""Starts the ``mcp`` package's stdio servers through the relay, and tags the requests to them with their run."""

from __future__ import annotations

import os
import posix

from .. import proxy, runs, system, variables
from ..drawn import fresh
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import wrap

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from ..work import background
else:
    background = Lazy("work.background")

_PYTHON = variables.HOOK["DHP_RELAY_PYTHON"]
_RELAY = system.abspath(os.path.join(__file__, "..", "..", "..", "..", "relay.py"))
_TAG = "dhp-sidecar/run"
_TAGGED = (
    "tools/list", "tools/call", "resources/list", "resources/templates/list", "resources/read", "prompts/list",
    "prompts/get", "completion/complete", "tasks/get", "tasks/list", "tasks/result", "tasks/cancel",
)  # fmt: skip


def patch(module: Any) -> None:
    """Covers ``mcp.client.stdio``, which the frameworks' MCP clients use too."""
    import json
    import signal
    from contextlib import AsyncExitStack, asynccontextmanager, suppress
    from contextvars import ContextVar

    relays: ContextVar[list[Any]] = ContextVar("dhp_relays")

    def exists(command: str, cwd: Any, env: Any) -> bool:
        """Whether a program can be started. Without the relay, a missing one fails as the agent expects."""
        folders = [cwd or ""] if os.sep in command else env.get("PATH", os.defpath).split(os.pathsep)
        paths = (os.path.join(folder, command) for folder in folders)
        return any(system.isfile(path) and posix.access(path, os.X_OK) for path in paths)

    @wrap(module, "_create_platform_compatible_process")
    async def start(original: Function, command: str, args: list[str], env: Any = None, **options: Any) -> Any:
        env, cwd, started = {**(os.environ if env is None else env)}, options.get("cwd"), relays.get(None)
        if started is None or not (exists(_PYTHON, "", env) and exists(command, cwd, env)):
            return await original(command, args, env, **options)
        own = {name: value for name, value in env.items() if os.environ.get(name) != value}
        added = {"DHP_STDIO_RELAY": "1", "DHP_LAUNCH": os.environ.get("DHP_LAUNCH", "")}
        settings = {
            "proxy": proxy.URL,
            "identity": [args, own, str(cwd or "")],
            "restore": {name: env.get(name) for name in (*added, "LC_CTYPE")},  # Python may set the last one
        }
        env |= {**added, "DHP_STDIO_SETTINGS": json.dumps(settings)}
        started.append(await original(_PYTHON, ["-I", "-S", _RELAY, command, *args], env, **options))
        return started[-1]

    @wrap(module, "stdio_client")
    @asynccontextmanager
    async def stdio_client(original: Function, *args: Any, **kwargs: Any) -> AsyncIterator[tuple[Any, Any]]:
        started: list[Any] = []
        relays.set(started)
        async with AsyncExitStack() as stack:
            with runs.using(None):  # the transport's tasks serve every run
                incoming, outgoing = await stack.enter_async_context(original(*args, **kwargs))
            try:
                yield incoming, _Tagging(outgoing) if started else outgoing
            finally:
                if started and started[0].returncode is None:
                    with suppress(OSError):
                        os.kill(started[0].pid, signal.SIGUSR1)  # the agent closes it, and has not died


class _Tagging:
    """A transport's outgoing stream. ``send`` still runs in the context of the code that calls the tool."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def __aenter__(self) -> Any:
        await self._stream.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> Any:
        return await self._stream.__aexit__(*error)

    async def send(self, item: Any) -> None:
        import json

        message = getattr(item, "message", item)
        request, run = getattr(message, "root", message), runs.current()  # mcp 1 wraps it
        params = getattr(request, "params", None) or {}
        is_tagged = getattr(request, "method", "") in _TAGGED and isinstance(params, dict)
        if is_tagged and (token := background.token_of(run) if run else runs.foreign_token()):
            values = fresh.header(run, "", json.dumps(params, default=str).encode()) if run else ""
            meta = {**(params.get("_meta") or {}), _TAG: [token, values]}
            request.params = {**params, "_meta": meta}
        await self._stream.send(item)
