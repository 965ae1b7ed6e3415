"""An error of the sidecar or the hook fails a call, or leaves it unrecorded. It is never the target's failure."""

import json
import sys
from pathlib import Path

import pytest

from sidecar import hook
from sidecar.base.net.certs import write_files
from tests.integration.commands.conftest import NODE, PYTHON
from tests.integration.proxy.test_every_host import CompanyProxy, Tool
from tests.integration.support.origin import origin
from tests.matrix import matrix

FAULTS = """
import errno, os, ssl, sys
from sidecar import cli
from sidecar.recorder.proxy.outbound.dialer import Dialer

switch, handshake = sys.argv[1], Dialer.handshake

async def failing(*arguments):
    if os.path.exists(switch):
        raise eval(open(switch).read())
    return await handshake(*arguments)

Dialer.handshake = failing
sys.exit(cli.main(sys.argv[sys.argv.index("run"):]))
"""
PAYS = """
def pay(url, _cwd, client, proxy):
    import aiohttp, httpx

    async def post(session, **options):
        async with session() as web:
            await web.post(url, **options)

    try:
        {
            "urllib": lambda: posted(url, ""),
            "httpx": lambda: httpx.post(url),
            "tunnel": lambda: httpx.post(url, proxy=proxy),
            "async tunnel": lambda: asyncio.run(post(lambda: httpx.AsyncClient(proxy=proxy))),
            "aiohttp": lambda: asyncio.run(post(aiohttp.ClientSession)),
            "curl": lambda: subprocess.run(["curl", "-sfd", "x", url], check=True, **PIPES),
        }[client]()
    except (OSError, httpx.TransportError, subprocess.CalledProcessError):
        return "failed"
    return "paid"
"""
PAYS_IN_NODE = "const ways = { pay: (url) => fetch(url, { method: 'POST' }).then(() => 'paid', () => 'failed'),"
CLIENTS = ["urllib", "httpx", "tunnel", "async tunnel", "aiohttp", "node"]


class Gate(CompanyProxy):
    def do_CONNECT(self):
        return self.respond(b"", 403) if self.server.is_shut else super().do_CONNECT()


class Shop:
    """An HTTPS server, and an agent that pays there. The sidecar's connections raise the text of ``fault``."""

    def __init__(self, bench, server, gate, ca):
        self.bench, self.server, self.gate, self.fault = bench, server, gate, bench.outside / "fault"
        bench.before = [
            f"SSL_CERT_FILE={ca}",
            f"CURL_CA_BUNDLE={ca}",
            f"NODE_EXTRA_CA_CERTS={ca}",
            sys.executable,
            "-c",
            FAULTS,
            self.fault,
        ]
        gate.is_shut = False

    async def pay(self, client, prelude="", *, goes_on=False):
        """Returns the task's ``call`` entries, once it has tried to pay and waits.

        With ``goes_on``, another effect follows. A failure is replayed only if the run went on.
        """
        bench, (program, source) = self.bench, NODE if client == "node" else PYTHON
        text = source.read_text()
        text = text.replace("const ways = {", PAYS_IN_NODE) if client == "node" else PAYS + text
        (file := bench.outside / source.name).write_text(f"{prelude}\n{text}")
        await bench.start("--record-commands", "off", agent=[program, file], workspace=False)
        step = {"sh": self.server.url, "how": "pay", "client": client, "proxy": self.gate.url}
        await bench.send(step, *[{"sh": bench.url, "how": "posted"}] * goes_on, "hold")
        return [json.loads(each.body) for each in await bench.stage.journal(bench.task) if each.kind == "call"]


@pytest.fixture
def shop(bench, tmp_path):
    write_files(tmp_path / "ca", ["localhost"])
    with origin(Tool, tmp_path / "ca") as server, origin(Gate) as gate:
        yield Shop(bench, server, gate, tmp_path / "ca" / "ca.pem")


@pytest.mark.parametrize(
    ("client", "fault"),
    matrix([("httpx", "ValueError()"), *((client, "OSError(errno.EMFILE, '')") for client in [*CLIENTS, "curl"])]),
)
async def test_an_error_of_the_sidecar_fails_the_call_and_is_not_replayed(bench, shop, client, fault):
    shop.fault.write_text(fault)
    assert not [each for each in await shop.pay(client) if "ends" in each]
    assert not shop.server.seen
    assert bench.sidecar.logged("the sidecar has failed")

    shop.fault.unlink()
    bench.kill_agent()
    if client == "curl":  # commands are not recorded here
        await bench.allow_repeat()

    assert (await bench.results(), len(shop.server.seen)) == (["paid"], 1)


@pytest.mark.matrix
async def test_a_run_that_has_acted_on_an_error_of_the_sidecar_needs_a_review(bench, shop):
    shop.fault.write_text("ValueError()")
    await shop.pay("urllib", goes_on=True)

    shop.fault.unlink()
    bench.kill_agent()

    assert ((await bench.review())["reason"], shop.server.seen) == ("diverged", [])


@pytest.mark.parametrize("client", matrix(CLIENTS, ci=["tunnel", "node"]))
async def test_a_server_that_only_the_client_reaches_is_unrecorded_and_has_not_failed(bench, shop, client):
    shop.fault.write_text("ssl.SSLError()")

    phases = {each["phase"] for each in await shop.pay(client)}

    assert (phases & {"unrecorded", "failed"}, await bench.results()) == ({"unrecorded"}, ["paid"])


@pytest.mark.matrix
@pytest.mark.parametrize("client", CLIENTS)
async def test_an_error_of_the_hook_leaves_the_call_unrecorded(bench, shop, client):
    prelude = "import _dhp_hook.network.trust; _dhp_hook.network.trust.of_context = None"
    if client == "node":
        module = Path(hook.__file__).parent / "node/kinds/trust.cjs"
        prelude = f"import trust from '{module}'; trust.isOwn = null;"

    phases = {each["phase"] for each in await shop.pay(client, prelude)}

    assert (phases & {"unrecorded", "failed"}, await bench.results()) == ({"unrecorded"}, ["paid"])
