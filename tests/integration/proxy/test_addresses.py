"""An upstream's own addresses in its answers lead an agent on a route back to the proxy."""

from __future__ import annotations

import gzip
import json
import threading
from types import SimpleNamespace

import pytest
import pytest_asyncio

from tests.integration.support.origin import Handler, origin
from tests.integration.support.puppet import puppet_behind_sidecar
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")


class Echo(Handler):
    """Answers with the request's ``text``, in which ``@`` is its own address, in the form ``how``."""

    proceed = threading.Semaphore(0)

    def answer(self):
        asked = json.loads(self.body or b"{}")
        text, headers = asked.get("text", "").replace("@", self.server.url).encode(), asked.get("headers", {})
        headers = {name: value.replace("@", self.server.url) for name, value in headers.items()}
        if "gzip" in asked.get("how", ""):
            text, headers["content_encoding"] = gzip.compress(text), "gzip"
        if "bytewise" in asked.get("how", ""):
            self.begin(transfer_encoding="chunked", **headers)
            for at in range(len(text) + 1):
                self.chunk(text[at : at + 1])
        elif "slow" in asked.get("how", ""):
            self.begin(content_length=len(text), **headers)
            self.wfile.write(text[:12])
            self.proceed.acquire(timeout=30)
            self.wfile.write(text[12:])
        else:
            self.respond(text, **headers)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory):
    with origin(Echo) as upstream:
        routes = f"shop={upstream.url}/v1,llm={upstream.url}/models"
        async with (
            staged(tmp_path_factory.mktemp("addresses")) as stage,
            puppet_behind_sidecar(stage, "", record=routes) as (puppet, sidecar),
        ):
            await stage.ready()
            yield SimpleNamespace(stage=stage, sidecar=sidecar, puppet=puppet, upstream=upstream)


async def echo(world, path="/shop/echo", **asked):
    return await world.puppet.web.post(world.puppet.proxy + path, json=asked)


@pytest.mark.parametrize("how", ["", "gzip", "bytewise", "gzip bytewise"])
async def test_an_address_in_a_body_leads_to_the_proxy(world, how):
    proxy, url = world.puppet.proxy, world.upstream.url
    outside = f"{proxy}/~http/localhost:{world.upstream.server_port}"
    answer = await echo(world, how=how, text='<a>@/v1/a?b</a> "@/v12" @/models. @1/v1 @.example é @/v1')
    assert (
        answer.text
        == f'<a>{proxy}/shop/a?b</a> "{outside}/v12" {proxy}/llm. {url}1/v1 {url}.example é {proxy}/shop'
    )


@pytest.mark.parametrize(
    ("path", "headers"),
    [
        ("/llm/chat/completions", {}),
        ("/shop/file", {"content_type": "application/zip"}),
        ("/shop/file", {"content_md5": "x"}),
    ],
)
async def test_a_models_words_and_files_stay_as_they_are(world, path, headers):
    assert (await echo(world, path, text="@/v1/a", headers=headers)).text == f"{world.upstream.url}/v1/a"


async def test_an_effect_at_an_address_from_a_replayed_answer_happens_once(world):
    seen = world.stage.send(world.sidecar, "pay")
    run = await world.puppet.next_run()
    await seen.reaches(WORKING)
    world.upstream.seen.clear()
    for last in (False, True):
        address = (await run.call("/shop/orders", {"text": "@/confirm"})).text
        assert (await run.call(address.removeprefix(world.puppet.proxy), {"text": "paid"})).text == "paid"
        if not last:
            run.crash()
            run = await world.puppet.next_run()
    await run.finish()
    assert [path for _, path, _, _ in world.upstream.seen] == ["/v1/orders", "/confirm"]
