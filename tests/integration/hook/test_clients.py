"""Calls reach the proxy with their run, and clients with a way of their own keep it."""

import ssl
from types import SimpleNamespace

import pytest

from sidecar.base.net.certs import Authority
from tests.matrix import both_loops

HTTPX = """
import {0}
{0}.post(URL, content=BODY, follow_redirects=True)
{0}.Client(transport={0}.HTTPTransport(), follow_redirects=True).post(URL, json=[BODY])
async with {0}.AsyncClient(follow_redirects=True) as client:
    await client.post(URL, data={{"a": BODY}}, files={{"b": b"c"}})
"""
PYTHON = {
    "httpx": HTTPX.format("httpx"),
    "httpx2": HTTPX.format("httpx2"),
    "requests": "import requests\nwith requests.Session() as s:\n  s.post(URL, BODY)\n  s.post(URL, {'a': BODY})",
    "urllib3": "import urllib3\nurllib3.PoolManager().request('POST', URL, body=BODY)",
    "urllib": """
import urllib.request as r
r.urlopen(URL + '#' if 'redirect' in URL else r.Request(URL, BODY.encode())).close()
r.build_opener(r.ProxyHandler({})).open(URL if 'redirect' in URL else r.Request(URL, BODY.encode())).close()
""",
    "aiohttp": """
import aiohttp
for trust_env in (False, True):
    async with aiohttp.ClientSession(trust_env=trust_env) as session:
        for _ in range(2):
            await (await session.post(URL, json=[BODY])).read()
""",
}
NODE = {
    "fetch": """
await (await fetch(URL, {method: 'POST', body: BODY})).text();
await (await fetch(new Request(URL, {method: 'POST', body: new URLSearchParams({a: BODY})}))).text();
""",
    "request": """
const module = require(URL.split(':')[0]);
const answered = (request) => new Promise((resolve, reject) =>
  request.on('error', reject).on('response', (response) => response.resume().on('end', resolve)));
await answered(module.request(URL, {method: 'POST'}).end(BODY));
const request = module.request(URL, {method: 'POST', agent: new module.Agent({keepAlive: true})});
request.once('socket', (socket) => {  // as Stripe's client does
  const send = () => { request.write(BODY); request.end(); };
  socket.connecting ? socket.once(URL.startsWith('http:') ? 'connect' : 'secureConnect', send) : send();
});
await answered(request);
""",
}


@pytest.fixture(params=[*PYTHON, *NODE])
def call(request, agent_of):
    """Returns a function that sends a fresh id to a URL, in several ways of one client."""
    if request.param in PYTHON:
        agent, start = agent_of("python"), "import uuid\nBODY = str(uuid.uuid4())\nURL = {!r}\n"
    else:
        agent, start = agent_of("node"), "const BODY = randomUUID(), URL = {!r};"
    return lambda run, url: agent(run, start.format(url) + (PYTHON | NODE)[request.param])


@pytest.mark.sampled
@both_loops()
def test_a_call_names_its_run_and_ids_only_to_the_proxy(call, proxy, serve):
    other = serve()
    for url in ("https://shop.test/pay?a=1", "http://shop.test:81/pay", f"http://127.0.0.1:{proxy.port}/route"):
        proxy.seen.clear()
        call("a1", url)
        assert proxy.seen
        for seen in proxy.seen:
            assert (seen.run, seen.target) == ("a1", "/route" if url.endswith("/route") else url)
            (reference,) = {*seen.fresh["ids"].values()}
            assert reference.encode() in seen.body

    proxy.seen.clear()
    call(None, "https://shop.test/untagged")
    assert proxy.runs() == {"untagged": None}

    call("a1", f"http://127.0.0.1:{other.port}/direct")
    call("a1", f"https://shop.test/moved?redirect=http://127.0.0.1:{other.port}/redirected")
    assert other.seen
    assert not [name for seen in other.seen for name in seen.headers if name.startswith(("dhp", "proxy"))]


@pytest.fixture
def private(serve, tmp_path):
    """A server with a private CA. The agent's directory has ``ca.pem``, and a certificate in ``own.pem``."""
    authority = Authority.create("private")
    pair = authority.issue("server", ["127.0.0.1"])
    (tmp_path / "ca.pem").write_bytes(authority.pair.cert)
    (tmp_path / "own.pem").write_bytes(pair.cert + pair.key)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "own.pem")
    server = serve(tls)
    return SimpleNamespace(
        seen=server.seen, url=f"https://127.0.0.1:{server.port}/", at=f"127.0.0.1:{server.port}"
    )


WITH_CONTEXT = """
import aiohttp, httpx, urllib.request, urllib3
httpx.get(URL, verify=context)
urllib.request.urlopen(URL, context=context).close()
async with aiohttp.ClientSession() as client:
    await client.get(URL, ssl=context)
urllib3.PoolManager(ssl_context=context).request("GET", URL)
"""


@both_loops()
def test_a_python_client_with_a_certificate_connects_itself(agent_of, proxy, private):
    agent = agent_of("python", DHP_PROXY_EXCEPT="")
    agent("a1", "import ssl\ncontext = ssl.create_default_context(cafile='ca.pem')")
    agent("a1", f"context.load_cert_chain('own.pem')\nURL = {private.url!r}\n{WITH_CONTEXT}")
    agent("a1", "import requests\nrequests.get(URL, verify='ca.pem', cert='own.pem')")

    assert ([each.run for each in private.seen], proxy.seen) == ([None] * 5, [])
    assert agent.log().count(f"calls to {private.at} are not protected") == 1

    code = f"""
        import http.client
        own = http.client.HTTPSConnection({private.at!r}, context=ssl.create_default_context(cafile="ca.pem"))
        own.connect()
        result = bool(own.sock.getpeercert())
    """
    assert agent("a1", code)
