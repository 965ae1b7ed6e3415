"""The console in this process, on a real store of workers' handoffs: lists, orders, the login and bad input."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing
from functools import partial

import httpx
import pytest

from bridge.lifecycle.work import task_of_work
from sidecar import worker
from sidecar.base.config import load
from sidecar.base.errors import OrderRefused
from sidecar.base.records import TaskOrder
from sidecar.ops.operators import Operators
from sidecar.ops.web.mount import ConsoleDeps, LazyConsole
from sidecar.store.backends import backend_for
from sidecar.worker.handoffs.admin import carry_out, carry_out_at
from tests.integration.support.console import HOSTILE, Visitor, dead_letter, words

TOKEN = "an-operator-token-of-sufficient-length"
LOCAL, REMOTE = "http://127.0.0.1:1", ("192.0.2.1", 1)  # only labels: the requests never leave this process
both_stores = pytest.mark.parametrize(
    "url",
    [
        "sqlite",
        "postgres",
        *(pytest.param(f"{each} encrypted", marks=pytest.mark.matrix) for each in ("sqlite", "postgres")),
    ],
    indirect=True,
)


@pytest.fixture
def url(request, tmp_path):
    kind = getattr(request, "param", "")
    url = request.getfixturevalue("postgres_url") if "postgres" in kind else f"sqlite:///{tmp_path}/store.db"
    if "encrypted" in kind:
        request.getfixturevalue("key_file")
        backend_for(url).encrypt(url)
    return url


@pytest.fixture
def store(url):
    with worker.Store(url) as store:
        yield store


@pytest.fixture
def token_file(tmp_path):
    (file := tmp_path / "tokens").write_text(f"{TOKEN}\n")
    file.chmod(0o600)
    return file


@asynccontextmanager
async def visiting(url, operators=None, origin=LOCAL, **transport):
    async def no_sidecar(order):
        raise OrderRefused("no_such_task", "no such task")

    config = load({"store.url": url}, {})
    console = LazyConsole(ConsoleDeps(config, operators or Operators(), no_sidecar, partial(carry_out_at, url)))
    async with Visitor(origin, transport=httpx.ASGITransport(console, **transport)) as visitor:
        try:
            yield visitor
        finally:
            await console.close()


@pytest.fixture
async def visitor(url, store):
    async with visiting(url) as visitor:
        yield visitor


# Pages and orders.


@both_stores
async def test_a_handoff_shows_its_attempts_checkpoints_receipts_and_result(store, visitor):
    handoff = worker.dispatch(store, "census", {"town": HOSTILE, "large": "x" * 30_000})
    with pytest.raises(ZeroDivisionError), worker.claim(store, handoff, "ada") as context:  # noqa: PT012
        context.checkpoint({"page": 1})
        context.effect("pay", lambda key: {"receipt": 17})
        raise ZeroDivisionError("no pages")
    task = task_of_work(handoff)
    assert "orphaned stuck has no live owner ada 1" in (row := (await visitor.rows(show="stuck"))[task])
    assert "no pages" in row
    assert '"page": 1' in await visitor.text(f"/tasks/{handoff}")
    with worker.claim(store, handoff, "bob") as context:
        context.complete({"people": 3})

    (first, _), (second, _) = await visitor.lanes(task)
    assert first == ["wait", "run", "claim", "checkpoint", "receipt", "kill"]
    assert second == ["gap", "run", "claim"]
    page = await visitor.markup(f"/tasks/{task}")
    assert "<script>window" not in page
    assert all(each in words(page) for each in ('"people": 3', '{"receipt": 17}', "{{7*7}}", "more characters"))
    assert [*await visitor.rows(q=handoff, show="rescued")] == [task]

    carry_out(store, TaskOrder("erase", task, "ada"))
    page = await visitor.text(f"/tasks/{task}")
    assert "its content was erased by ada" in page
    assert "people" not in page
    assert not await visitor.rows()


@both_stores
async def test_dead_letters_are_retried_together_and_each_result_is_reported(store, visitor):
    kept, raced, retried = (task_of_work(dead_letter(store, kind)) for kind in "abc")
    with worker.claim(store, worker.dispatch(store, "no dead letter"), "ada") as context:
        context.fail("the input is wrong")
    assert (await visitor.text("/dead-letters")).count("given up after 1 attempt. Send it again?") == 3
    assert "Retry 3 tasks?" in await visitor.text("/confirm", action="retry")
    assert (await visitor.submit(f"/tasks/{raced}", action="discard")).status_code == 200

    results = words((await visitor.submit("/confirm", query={"action": "retry"}, task=[raced, retried])).text)
    assert "done for 1 of 2 tasks" in results
    assert f"{raced} not changed" in results
    assert f"{retried} done sent again as" in results
    assert [*await visitor.rows(show="dead")] == [kept]
    assert "Sent again as task" in await visitor.text(f"/tasks/{retried}")


@pytest.mark.parametrize("outcome", ["done", "not_done"])
async def test_an_approval_is_shown_in_plain_text_and_answered(store, visitor, outcome):
    context = worker.claim(store, worker.dispatch(store, "refund"), "ada")
    pending = asyncio.ensure_future(asyncio.to_thread(context.require_approval, "refund <5> €", [7], wait_s=30))
    await visitor.shows("/reviews", "May it be done? (refund <5> €) Asked by ada . [7]")
    assert (await visitor.submit("/reviews", outcome_0=outcome)).status_code == 200
    (answer,) = await asyncio.gather(pending, return_exceptions=True)
    assert answer is None if outcome == "done" else isinstance(answer, worker.ApprovalDenied)
    assert "No task waits" in await visitor.text("/reviews")


async def test_a_damaged_journal_is_reported_and_breaks_no_page(store, visitor, tmp_path):
    task = task_of_work(dead_letter(store, "count"))
    for damage in (b'{"owner":[],"intent":7,"key":1,"reason":{}}', b"[]", b"\xff{"):
        with closing(sqlite3.connect(tmp_path / "store.db")) as file, file:
            file.execute("UPDATE entries SET body = ?", (damage,))
        assert "broken The hash chain" in await visitor.text(f"/tasks/{task}")
        assert '"ok":false' in await visitor.markup(f"/tasks/{task}/evidence.json")
        assert task in await visitor.rows()


# The login and the guards.


async def test_a_session_needs_a_token_and_ends_with_it_or_with_a_logout(url, store, token_file):
    task = task_of_work(worker.dispatch(store, "secret work"))
    async with visiting(url, Operators(str(token_file))) as visitor:
        for path in ("", "/hosts", "/reviews", f"/tasks/{task}", f"/tasks/{task}/journal.jsonl"):
            for accept in ("text/html", "text/event-stream"):
                response = await visitor.get(f"/console{path}", headers={"accept": accept})
                assert (response.status_code, "secret work" in response.text) == (401, False)
        assert (await visitor.get("/console", headers={"authorization": f"Bearer {TOKEN}"})).status_code == 200
        assert (await visitor.log_in("wrong")).status_code == 401
        before = dict(visitor.cookies)
        response = await visitor.submit("/hosts", "/login", token=f" {TOKEN}\r\n")
        assert response.headers["location"] == "/console/hosts"
        assert "HttpOnly; Path=/console; SameSite=lax" in response.headers["set-cookie"]
        assert (session := dict(visitor.cookies)) != before
        assert task in await visitor.rows()

        await visitor.submit("", "/logout")
        assert dict(visitor.cookies) == session
        response = await visitor.submit("/login", "/login", token=TOKEN, next="//elsewhere.example")
        assert response.headers["location"] == "/console"
        token_file.write_text(f"{TOKEN[::-1]}\n")
        await visitor.shows("", "Operator token")


async def test_a_form_needs_the_visitors_own_csrf_token_and_origin(store, visitor):
    task = task_of_work(worker.dispatch(store, "count"))
    order = partial(visitor.submit, "/confirm", query={"action": "cancel"})
    assert (await order(csrf="")).status_code == 403
    others = (await visitor.markup("/confirm", action="cancel")).partition('name="csrf" value="')[2][:64]
    visitor.cookies.clear()
    assert (await order(csrf=others)).status_code == 403
    for header, value in [("origin", "http://127.0.0.1:2"), ("origin", "null"), ("sec-fetch-site", "same-site")]:
        visitor.headers[header] = value
        assert (await order()).status_code == 403
        del visitor.headers[header]
    assert (await order(why="x" * 300_000)).status_code == 413
    assert (await order(action="fail")).status_code == 400
    assert "dispatched" in (await visitor.rows())[task]
    visitor.headers["origin"] = LOCAL
    assert (await order()).status_code == 200


@pytest.mark.parametrize("where", [{"client": REMOTE}, {"origin": "http://rebound.example"}])
async def test_without_tokens_only_this_host_is_served(url, store, where):
    async with visiting(url, **where) as visitor:
        for path in ("/console", "/console/login"):
            response = await visitor.get(path)
            assert (response.status_code, "store.db" in response.text) == (403, False)


@pytest.mark.parametrize(("scheme", "status"), [("http", 403), ("https", 200)])
async def test_another_host_may_give_orders_only_over_tls(url, store, token_file, scheme, status):
    worker.dispatch(store, "count")
    async with visiting(url, Operators(str(token_file)), f"{scheme}://ops.example", client=REMOTE) as visitor:
        assert ("Secure" in (await visitor.log_in(TOKEN)).headers["set-cookie"]) == (scheme == "https")
        assert (await visitor.submit("/confirm", query={"action": "cancel"})).status_code == status
