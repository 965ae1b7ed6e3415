"""The hook inside a Python agent and its tools. It needs Python 3.9 and uses only the standard library.

Each library is patched when the program imports it, and the module with that patch is loaded only then. Every
Python child of the agent pays for the modules that are loaded at the start, so those import next to nothing.
"""

import os

from . import patching, runs, variables

CALLS = {
    "aiohttp.connector": "client_aiohttp.patch_connector",
    "aiohttp.http_writer": "client_aiohttp.patch_writer",
    "curl_cffi.curl": "calls.patch_curl_cffi",
    "google.genai.client": "calls.patch_google_genai",
    "http.client": "client_http.patch_http_client",
    "httpcore": "client_httpcore.patch",
    "httpcore2": "client_httpcore.patch",
    "httplib2": "client_http.patch_httplib2",
    "mcp.client.stdio": "stdio.patch_mcp",
    "pip._vendor.urllib3.connection": "client_http.patch_urllib3",
    "ssl": "trust.patch_ssl",
    "urllib3.connection": "client_http.patch_urllib3",
    "urllib3_future.connection": "client_http.patch_urllib3",
}
SERVERS = {
    "aiohttp.web_app": "servers.patch_aiohttp",
    "flask.app": "servers.patch_flask",
    "grpc": "servers.patch_grpc",
    "gunicorn.http.wsgi": "servers.patch_gunicorn",
    "http.server": "servers.patch_http_server",
    "hypercorn.app_wrappers": "servers.patch_hypercorn",
    "langgraph_api.models.run": "workers.patch_langgraph_runs",
    "langgraph_api.worker": "workers.patch_langgraph_worker",
    "starlette.applications": "servers.patch_starlette",
    "uvicorn.config": "servers.patch_uvicorn",
}
PROCESSES = {
    "asyncio.subprocess": "processes.patch_asyncio",
    "concurrent.futures.process": "workers.patch_process_executor",
    "multiprocessing.connection": "processes.patch_connection",
    "multiprocessing.pool": "workers.patch_pool",
    "multiprocessing.process": "processes.patch_multiprocessing",
    "os": "variables.patch_os",
    "subprocess": "processes.patch_subprocess",
    "uvloop": "processes.patch_uvloop",
}
VALUES = {
    "datetime": "clocks.patch_datetime",
    "time": "clocks.patch_time",
    "uuid": "ids.patch_uuid",
}
WORK = {
    "anyio.streams.memory": "queues.patch_anyio",
    "asyncio.base_events": "background.patch_asyncio",
    "asyncio.queues": "queues.patch_asyncio",
    "concurrent.futures.thread": "workers.patch_thread_executor",
    "queue": "queues.patch_queue",
    "threading": "workers.patch_threading",
    "uvloop": "background.patch_uvloop",
}
"""These follow each run through a process that serves several."""


def install() -> None:
    """Installs the hook in this process.

    A tool command, such as a test suite, works for one run or for none. So its threads, queues and event loops are
    left alone, and without a run its clocks and ids too, unless it is a server and receives a run's request.
    """
    variables.show_users_values()
    if description := os.environ.pop(runs.VARIABLE, ""):
        runs.enter_process(description)
    later = [] if not runs.IS_COMMAND else [WORK] if description else [VALUES, WORK]
    runs.at_first_message.append(lambda: patching.on_import(*later))
    patching.on_import(*(each for each in (CALLS, SERVERS, PROCESSES, VALUES, WORK) if each not in later))
