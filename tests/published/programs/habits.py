"""Things that agents and their tests do, with which a hook can collide. Each raises if it does not work.

``habits.py`` runs them all as a tool would. ``habits.py served`` runs them in a server, for a request with a run's
header. It runs on Python 3.9.
"""

import asyncio
import concurrent.futures
import copy
import datetime
import http.client
import http.server
import inspect
import io
import os
import pickle
import queue
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.request
import uuid
import warnings
import weakref
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import cloudpickle
import httpx
import pydantic
import requests


@contextmanager
def serving(handle):
    class Handler(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

        def do_GET(self):
            body = handle(self).encode()
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def pickles_clocks():
    class Order(pydantic.BaseModel):
        at: datetime.datetime = pydantic.Field(default_factory=datetime.datetime.now)
        key: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
        seconds: float = pydantic.Field(default_factory=time.time)

    now = datetime.datetime.now()
    functions = [datetime.date.today, datetime.datetime.isoformat, now.isoformat, time.time, os.system, os.putenv]
    for library in (pickle, cloudpickle):
        assert pickle.loads(library.dumps(functions))[:2] == copy.deepcopy(functions)[:2] == functions[:2]
    code = "import pickle, sys; print(*pickle.load(sys.stdin.buffer)().model_dump())"
    return subprocess.check_output([sys.executable, "-I", "-c", code], input=cloudpickle.dumps(Order))


def inspects_functions():
    found = []
    for each in (
        time.time, datetime.datetime.now, datetime.date.isoformat, uuid.uuid4, os.execv, threading.Thread.start,
        queue.Queue.put, asyncio.Queue.get, asyncio.BaseEventLoop.create_task,
        http.client.HTTPConnection.endheaders, concurrent.futures.ThreadPoolExecutor.submit,
        asyncio.create_subprocess_exec,
    ):  # fmt: skip
        try:
            arguments = inspect.getfullargspec(each)[:3]
        except TypeError:
            arguments = None
        found.append((each.__qualname__, inspect.isbuiltin(each), inspect.isroutine(each), arguments))
    return found


def shows_warnings_and_tracebacks():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        datetime.datetime.utcnow()
    files = {each.filename for each in caught}
    for call in (
        lambda: subprocess.run(["/no/such/program"], check=False),
        lambda: datetime.datetime.now().replace(month=13),
        lambda: time.strftime(1),
    ):
        try:
            call()
        except (OSError, ValueError, TypeError) as error:
            if sys.version_info >= (3, 11):  # in older versions, a frame cannot leave a traceback
                files |= {each.filename for each in traceback.extract_tb(error.__traceback__)}
    return sorted(Path(each).name for each in files)


def sees_its_own_variables():
    endings = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "_CA_BUNDLE", "SSL_CERT_FILE")
    return sorted(name for name in os.environ if name.upper().endswith(endings))


def frees_what_it_deletes():
    class Big:
        pass

    def with_locals(number):
        own = locals()
        uuid.uuid4()
        return sorted(own)

    def without_locals(number):
        big = Big()
        alive = weakref.ref(big)
        uuid.uuid4()
        subprocess.run(["true", str(number)], check=True)
        del big
        return alive() is None

    return with_locals(1), without_locals(1)


def mocks_httpx():
    import respx

    with respx.mock:
        route = respx.get("https://shop.test/").respond(201)
        status = httpx.get("https://shop.test/").status_code
    return status, sorted(route.calls.last.request.headers)


def mocks_requests():
    import responses

    with responses.RequestsMock() as mocked:
        mocked.get("https://shop.test/", status=201)
        return requests.get("https://shop.test/", timeout=60).status_code, sorted(mocked.calls[0].request.headers)


def mocks_sockets():
    connection = mock.Mock(makefile=lambda *_: io.BytesIO(b"HTTP/1.0 201 OK\r\n\r\n"))
    with mock.patch("socket.create_connection", return_value=connection) as connect:
        client = http.client.HTTPConnection("shop.test")
        client.request("GET", "/")
        return client.getresponse().status, connect.call_args[0][0], connection.sendall.call_args[0]


def records_a_cassette():
    import vcr

    with serving(lambda _: "hello") as url, tempfile.TemporaryDirectory() as directory:
        with vcr.use_cassette(f"{directory}/a.yaml") as cassette:
            requests.get(url, timeout=60)
            urllib.request.urlopen(url + "a").close()
        return [(each.uri.startswith(url), sorted(each.headers)) for each in cassette.requests]


def forks_beside_threads():
    jobs, running = queue.Queue(), [True]

    def work():
        while running:
            jobs.put(uuid.uuid4()), jobs.get(), time.time()

    (thread := threading.Thread(target=work)).start()
    statuses = set()
    for _ in range(20):
        if not (child := os.fork()):
            queue.Queue().put(uuid.uuid4())
            os._exit(0)
        statuses.add(os.waitpid(child, 0)[1])
    running.clear()
    thread.join()
    return statuses


def uses_a_pool_of_processes():
    with concurrent.futures.ProcessPoolExecutor(1) as pool:
        return [*pool.map(abs, [-1, -2])]


def freezes_the_clock():
    import freezegun

    with freezegun.freeze_time("2001-02-03"):
        return time.time(), str(datetime.datetime.now())


def travels_in_time():
    import time_machine

    before = datetime.datetime.now
    (travel := time_machine.travel(0, tick=False)).start()
    found = time.time(), datetime.datetime.now().year, before().year
    travel.stop()
    return found


HABITS = [
    pickles_clocks, inspects_functions, shows_warnings_and_tracebacks, sees_its_own_variables, mocks_httpx,
    mocks_requests, mocks_sockets, records_a_cassette, forks_beside_threads, uses_a_pool_of_processes,
    frees_what_it_deletes, freezes_the_clock, travels_in_time,
]  # fmt: skip


def report(_=None):
    return "".join(f"{each.__name__} {each()}\n" for each in HABITS)


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    if sys.argv[1:] == ["served"]:
        with serving(report) as address:
            request = urllib.request.Request(address, headers={"DHP-Run": "a1"})
            sys.stdout.write(urllib.request.urlopen(request).read().decode())
    else:
        sys.stdout.write(report())
