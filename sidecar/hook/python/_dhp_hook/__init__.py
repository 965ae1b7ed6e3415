"""The hook inside a Python agent and its tools. It needs Python 3.9 and uses only the standard library.

This module is the entry point, above the layers that ``docs/internals/hook.md`` describes. Its tables name the
patch of each library's module, as ``ADAPTER.FUNCTION``.

Each library is patched when the program imports it, and the module with that patch is loaded only then. Every
Python child of the agent pays for the modules that are loaded at the start, so those import next to nothing.
"""

# ruff: noqa: PLW0108 - a lambda puts off the loading of its module
import os
import sys
from _thread import get_ident

from . import patching, runs, variables
from .lazy import TYPE_CHECKING, Any, Lazy, load

if TYPE_CHECKING:
    from . import named
    from .drawn import caches
    from .uses import changes, presence
else:
    named = Lazy("named")
    caches = Lazy("drawn.caches")
    changes = Lazy("uses.changes")
    presence = Lazy("uses.presence")

CALLS = {
    "aiohttp.connector": "aiohttp.patch_connector",
    "aiohttp.http_writer": "aiohttp.patch_writer",
    "curl_cffi.curl": "curl_cffi.patch",
    "botocore.utils": "cloud_metadata.patch_botocore",
    "dspy._vendor.lm15.transports._async": "lm15.patch",
    "dspy._vendor.lm15.transports._sync": "lm15.patch",
    "google.auth.compute_engine._metadata": "cloud_metadata.patch_google",
    "google.genai.client": "google_genai.patch",
    "http.client": "http_client.patch",
    "httpcore": "httpcore.patch",
    "httpcore2": "httpcore.patch",
    "httplib2": "http_client.patch_httplib2",
    "mcp.client.stdio": "mcp.patch",
    "pip._vendor.urllib3.connection": "http_client.patch_urllib3",
    "ssl": "ssl.patch",
    "urllib3.connection": "http_client.patch_urllib3",
    "urllib3_future.connection": "http_client.patch_urllib3",
    "websocket._handshake": "websockets.patch_websocket_client",
    "websockets.client": "websockets.patch",
    "websockets.legacy.client": "websockets.patch_legacy",
}
SERVERS = {
    "aiohttp.web_app": "aiohttp.patch_server",
    "aiohttp.web_response": "aiohttp.patch_response",
    "flask.app": "flask.patch",
    "grpc": "grpc.patch",
    "gunicorn.http.wsgi": "gunicorn.patch",
    "gunicorn.workers.base": "gunicorn.patch_worker",
    "http.server": "http_server.patch",
    "hypercorn.app_wrappers": "hypercorn.patch",
    "langgraph_api.models.run": "langgraph.patch_runs",
    "langgraph_api.worker": "langgraph.patch_worker",
    "starlette.applications": "starlette.patch",
    "starlette.background": "starlette.patch_background",
    "uvicorn.config": "uvicorn.patch",
    "uvicorn.server": "uvicorn.patch_server",
}
PROCESSES = {
    "asyncio.subprocess": "asyncio.patch_subprocess",
    "concurrent.futures.process": "concurrent_futures.patch_process_executor",
    "multiprocessing.connection": "multiprocessing.patch_connection",
    "multiprocessing.pool": "multiprocessing.patch_pool",
    "multiprocessing.util": "multiprocessing.patch_spawn",
    "multiprocessing.process": "multiprocessing.patch_process",
    "os": "os.patch",
    "subprocess": "subprocess.patch",
    "uvloop": "uvloop.patch_subprocess",
}
DATABASES = {
    "a2a.server.tasks.database_push_notification_config_store": "a2a.patch",
    "a2a.server.tasks.database_task_store": "a2a.patch",
    "a2a.server.tasks.task_store": "a2a.patch_interface",
    "aiosqlite.core": "aiosqlite.patch",
    "asyncpg.connection": "asyncpg.patch",
    "diskcache.core": "diskcache.patch",
    "psycopg": "psycopg.patch",
    "psycopg2": "psycopg2.patch",
    "qdrant_client.local.async_qdrant_local": "qdrant.patch",
    "qdrant_client.local.qdrant_local": "qdrant.patch",
    "sqlite3.dbapi2": "sqlite3.patch",
}
"""These adapters are for the agent's own processes."""
MAIL = {"email.utils": "smtplib.patch_ids", "smtplib": "smtplib.patch"}
REDIS = {
    f"{package}.{module}": "redis.patch"
    for package in ("redis", "valkey")
    for module in ("connection", "asyncio.connection")
}
SESSIONS = {
    "agents.memory.session": "openai_agents.patch_sessions",
    "agents.run": "openai_agents.patch_runner",
    "google.adk.sessions.base_session_service": "google_adk.patch",
    "langgraph.checkpoint.base": "langgraph_checkpoint.patch",
    "langgraph.pregel._loop": "langgraph_checkpoint.patch_loop",
    "strands.session.session_repository": "strands.patch_repositories",
    "strands.session.snapshot_session_manager": "strands.patch_snapshots",
}
SIGNALS = {"os": "os.patch_signals", "uvloop": "uvloop.patch_signals"}
SOCKETS = {
    "asyncio.selector_events": "socket.patch_transports",
    "socket": "socket.patch",
    "ssl": "socket.patch_tls",
    "uvloop": "socket.patch_uvloop",
}
"""``SOCKETS``, ``MAIL`` and ``SESSIONS`` are for the agent's own processes, not for its commands."""
NATIVE = dict.fromkeys(
    (
        "MySQLdb", "_dbm", "_gdbm", "_mysql_connector", "apsw", "confluent_kafka", "cx_Oracle", "duckdb", "glide",
        "libsql", "lmdb", "mariadb", "plyvel", "pycurl", "pylibmc", "pymssql", "pyodbc", "pysqlite3", "rocksdict",
    ),
    "native.patch",
) | dict.fromkeys(("grpc._channel", "grpc.aio._channel"), "native.patch_grpc")  # fmt: skip
NATIVE["zmq.sugar.socket"] = "native.patch_zmq"
UNRECORDED = {
    "playwright._impl._greenlets": "playwright.patch_greenlets",
    "playwright.async_api._generated": "playwright.patch_async",
    "playwright.sync_api._generated": "playwright.patch_blocking",
    "pymongo.periodic_executor": "pymongo.patch",
}
"""These clients have no steps. Their adapters let a recorded function cover them."""
VALUES = {
    "bson.objectid": "bson.patch",
    "cryptography.hazmat.primitives.ciphers.aead": "ciphers.patch_aead",
    "cryptography.hazmat.primitives.ciphers.base": "ciphers.patch_contexts",
    "cuid2.generator": "cuid2.patch",
    "datetime": "datetime.patch",
    "gzip": "archives.patch_gzip",
    "nacl.bindings": "ciphers.patch_nacl",
    "os": "os.patch_urandom",
    "random": "random.patch",
    "tarfile": "archives.patch_tarfile",
    "time": "time.patch",
    "ulid": "ulid.patch",
    "uuid": "uuid.patch",
    "uuid6": "uuid6.patch",
    "uuid_extensions": "uuid_extensions.patch",
    "uuid_utils": "uuid_utils.patch",
    "uuid_utils.compat": "uuid_utils.patch",
    "zipfile": "archives.patch_zipfile",
} | {
    f"{package}.Cipher.{algorithm}": "ciphers.patch_pycryptodome"
    for package in ("Crypto", "Cryptodome")
    for algorithm in ("AES", "ChaCha20", "ChaCha20_Poly1305", "Salsa20")
}
WORK = {
    "anyio.streams.memory": "anyio.patch",
    "anyio.to_thread": "anyio.patch_threads",
    "asyncio.base_events": "asyncio.patch_loops",
    "asyncio.queues": "asyncio.patch_queues",
    "concurrent.futures.thread": "concurrent_futures.patch_thread_executor",
    "contextvars": "contextvars.patch",
    "queue": "queue.patch",
    "threading": "threading.patch",
    "uvloop": "uvloop.patch_loop_class",
}
"""These adapters follow each run through a process that serves several."""
WAITS = {
    "asyncio.base_events": "asyncio.patch_timers",
    "asyncio.timeouts": "asyncio.patch_timeouts",
    "threading": "threading.patch_events",
    "time": "time.patch_waits",
    "uvloop": "uvloop.patch_timers",
}
"""A command keeps its waits and its monotonic clocks: it may be a benchmark, and it is replayed whole."""
_CLIENTS = ("aiohttp.patch_connector", "aiohttp.patch_writer", "http_client.", "httpcore.")
"""If one of these patches does not fit, its HTTP client must find the proxy through the environment."""
_A2A_STORE = "a2a.server.tasks.database_task_store"
"""Stands for all of that SDK's database modules, since its releases add further ones."""


def install() -> None:
    """Installs the hook in this process.

    A tool command, such as a test suite, works for one run or for none. So its threads, queues and event loops are
    left alone, and without a run its clocks and ids too, unless it is a server and receives a run's request.
    """
    variables.show_users_values()
    patching.on_unsupported.append(lambda module: presence.note_driver(module))
    if description := os.environ.pop(runs.VARIABLE, ""):
        runs.enter_process(description)
        runs.inherited[0].is_command = True
    later = [] if not runs.IS_COMMAND else [WORK] if description else [VALUES, WORK]
    runs.at_first_message += [variables.end_injection, lambda: on_import(*later), lambda: changes.watch()]
    on_import({} if runs.IS_COMMAND else WAITS)  # first, so that ``WORK`` sees the program's own callbacks
    on_import(*(each for each in (CALLS, SERVERS, PROCESSES, VALUES, WORK) if each not in later))
    on_import(SIGNALS)
    if not runs.IS_COMMAND:
        changes.listen()
        runs.at_message += [lambda run: presence.on_message(run), lambda run: caches.evict(run)]
        on_import(SESSIONS, {"logging": "logging.patch", "redis.cache": "redis.patch_cache"})
        on_import(MAIL, REDIS, SOCKETS, NATIVE, UNRECORDED, DATABASES)
        if variables.HOOK["DHP_HOOK_FUNCTIONS"]:
            named.install()


def on_import(*tables: "dict[str, str]") -> None:
    """Applies each patch to the module of its name, now or as soon as that has been imported.

    Args:
        tables: each patch in them is named ``ADAPTER.FUNCTION``, after a module of ``libraries``.
    """
    patches = [each for table in tables for each in table.items()]
    loaded = [(patch, module) for name, patch in patches if (module := sys.modules.get(name)) is not None]
    for name, patch in patches:
        _finder.patches[name] = (*_finder.patches.get(name, ()), patch)
    if _finder not in sys.meta_path:
        sys.meta_path.insert(0, _finder)
    for patch, module in loaded:
        _apply(patch, module)


def _apply(patch: str, module: Any) -> None:
    home, _, function = patch.partition(".")
    name = getattr(module, "__name__", "a library")
    fits = patching.adapt(name, lambda: getattr(load(f"libraries.{home}"), function)(module))
    if not fits and patch.startswith(_CLIENTS):
        variables.show_sidecars_values()


class _Finder:
    def __init__(self) -> None:
        self.patches: dict[str, tuple[str, ...]] = {"inspect": ("inspect.patch",)}
        self._searching: set[tuple[int, str]] = set()

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name in patching.before_import:
            patching.before_import.pop(name)()
        if name.startswith("a2a.server.") and ".database" in name and _A2A_STORE in self.patches:
            self.patches[name] = self.patches[_A2A_STORE]
        if name not in self.patches or (search := (get_ident(), name)) in self._searching:
            return None
        self._searching.add(search)  # other import hooks also ask every finder
        try:
            finders = [each for each in sys.meta_path if hasattr(each, "find_spec")]
            spec = next(filter(None, (each.find_spec(name, path, target) for each in finders)), None)
        finally:
            self._searching.discard(search)
        if spec is not None and hasattr(spec.loader, "exec_module"):
            spec.loader = _Loader(spec, self.patches[name])  # type: ignore[assignment]
        return spec


class _Loader:
    def __init__(self, spec: Any, patches: "tuple[str, ...]") -> None:
        self._spec, self._loader, self._patches = spec, spec.loader, patches

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_loader"), name)

    def exec_module(self, module: Any) -> None:
        if self._spec.loader is self:
            self._spec.loader = module.__loader__ = self._loader
        try:
            self._loader.exec_module(module)
        except BaseException as error:
            patching.without_own_frames(error)
            raise
        for patch in self._patches:
            _apply(patch, module)


_finder = _Finder()
