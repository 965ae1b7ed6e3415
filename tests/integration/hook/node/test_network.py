"""Node's clients get the results that they get alone, with the user's settings, and their calls are recorded."""

import json

import pytest

from tests import runtimes
from tests.matrix import matrix
from tests.published.servers import Server, Shop

TRUSTING = {"tls": {"ca": "ca.pem"}}


class Socks(Shop):
    """Accepts a connection by SOCKS 4, and answers in the server's place."""

    def handle(self):
        self.rfile.read(9)
        self.wfile.write(b"\0\x5a" + bytes(6))
        super().handle()


on_every_node = pytest.mark.parametrize("major", runtimes.NODE_MAJORS, ids="node{}".format)


@pytest.fixture(params=matrix([max(runtimes.NODE_MAJORS), min(runtimes.NODE_MAJORS)]), ids="node{}".format)
def major(request):
    return request.param


@pytest.fixture
def post(compare):
    """Returns a function that posts with each client. It counts the successes, failures and recorded calls."""

    def post(url, settings=None, *, flags=(), program="bundle.cjs", **env):
        results, calls = compare(
            *flags, program, f"{url}/pay" if url[-1].isdigit() else url, json.dumps(settings or {}), **env
        )
        passed = sum(each in ("order", "200 order") for each in results.values())
        return passed, len(results) - passed, len(calls)

    return post


ALL, NONE = (9, 0, 9), (0, 9, 0)


@pytest.mark.sampled
@on_every_node
def test_clients_are_recorded_as_they_are_published(post, net):
    assert post(net.https, program="clients.mjs", NODE_EXTRA_CA_CERTS="ca.pem") == ALL


def test_a_dropped_connection_raises_the_clients_own_error(post, net):
    assert post(f"{net.http}/drop")[:2] == (0, 9)


def test_a_server_is_trusted_no_more_than_alone(post, net):
    assert post(net.https, {"tls": {"ca": "other.pem"}}, NODE_EXTRA_CA_CERTS="ca.pem") == NONE
    assert post(net.https.replace("127.0.0.1", "localhost"), TRUSTING) == NONE
    assert post(net.https, {"tls": {"ca": "ca.pem", "minVersion": "TLSv1.3"}, "only": ["fetch", "request"]}) == (
        0,
        2,
        0,
    )
    # Node reads this variable only when it starts, and ignores the other one.
    assert (
        post(net.https, {"before": "process.env.NODE_EXTRA_CA_CERTS = 'ca.pem'"}, SSL_CERT_FILE="ca.pem") == NONE
    )


@pytest.mark.matrix
def test_a_server_is_trusted_no_less_than_alone(post, net):
    few = {"only": ["fetch", "request"]}
    assert post(net.https, few | {"before": "process.env.NODE_TLS_REJECT_UNAUTHORIZED = '0'"}) == (2, 0, 2)
    assert post(net.https, few | {"tls": {"ca": "ca.pem", "minVersion": "TLSv1.2"}}) == (2, 0, 2)
    assert post(net.https, few, flags=["--use-openssl-ca"], SSL_CERT_FILE="ca.pem") == (2, 0, 2)


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.matrix
def test_a_proxy_from_code_is_used(post, net, scheme):
    assert post(net.hidden[scheme], {"proxy": net.proxy}, NODE_EXTRA_CA_CERTS="ca.pem") == ALL


@pytest.mark.parametrize("major", matrix([22, 24]))
@pytest.mark.matrix
def test_nodes_own_support_for_proxies_uses_the_users(post, net):
    env = {"NODE_USE_ENV_PROXY": "1", "NODE_EXTRA_CA_CERTS": "ca.pem"}
    few = {"only": ["fetch", "request", "node-fetch"]}
    for url in net.hidden.values():
        assert post(url, few, HTTP_PROXY=net.proxy, HTTPS_PROXY=net.proxy, **env) == (3, 0, 3)
    assert post(net.https, few, **env) == (3, 0, 3)


def test_http2_and_socks_stay_direct_and_the_log_says_so(compare, script, net, tools):
    code = """
        import { once } from 'node:events';
        import http from 'node:http';
        import http2 from 'node:http2';
        import { SocksProxyAgent } from 'socks-proxy-agent';
        const [url, socks] = process.argv.slice(2);
        const [answer] = await once(http.get(url, { agent: new SocksProxyAgent(socks) }), 'response');
        const session = http2.connect(url).on('error', () => {});
        await once(session, 'connect');
        session.destroy();
        console.log(answer.resume().statusCode);
    """
    with Server(Socks) as socks:
        assert compare(script(code), net.http, socks.url.replace("http", "socks4")) == (200, [])
    assert "because the client has its own proxy" in tools.protected.log()
    assert "because they use HTTP/2" in tools.protected.log()


@pytest.mark.sampled
@on_every_node
def test_unusual_uses_of_connections_work_as_alone_and_are_recorded(compare, net):
    results, calls = compare("connections.mjs", net.http, net.https, NODE_EXTRA_CA_CERTS="ca.pem")
    assert (results["aborted"], results["ownTlsSocket"], len(calls)) == ("ABORT_ERR", "o", 13)


def test_calls_between_the_processes_of_one_command_go_direct(compare, script):
    code = """
        import { execFile } from 'node:child_process';
        import { once } from 'node:events';
        import http from 'node:http';
        import { promisify } from 'node:util';
        import WebSocket, { WebSocketServer } from 'ws';
        const server = http.createServer((request, response) => response.end(`${Object.keys(request.headers)}`));
        new WebSocketServer({ server }).on('connection', (peer) => peer.send('hello'));
        await once(server.listen(0, '127.0.0.1'), 'listening');
        const url = `http://127.0.0.1:${server.address().port}`;
        const call = `fetch('${url}', { method: 'POST' }).then((answer) => answer.text())`;
        const child = await promisify(execFile)(process.execPath, ['-e', `${call}.then(console.log)`]);
        const [greeting] = await once(new WebSocket(url), 'message');
        console.log(JSON.stringify([await eval(call), child.stdout, `${greeting}`]));
        process.exit();
    """
    assert compare(script(code))[1] == []


def test_children_without_the_hook_are_recorded(compare, script, net):
    code = """
        import { execFileSync, exec } from 'node:child_process';
        import { promisify } from 'node:util';
        import pty from '@lydell/node-pty';
        const [direct, hidden, proxy, secure] = process.argv.slice(2);
        const curl = (url) => ['-s', '-d', 'order', url];
        const results = [`${execFileSync('curl', curl(direct))}`];
        results.push((await promisify(exec)(`curl ${curl(direct).join(' ')}`)).stdout);
        const terminal = pty.spawn('sh', ['-c', `curl ${curl(direct).join(' ')}; read _`]);
        results.push(await new Promise((resolve) => terminal.onData(resolve)));
        terminal.kill();
        process.env.CURL_CA_BUNDLE = 'ca.pem';
        results.push(`${execFileSync('curl', curl(secure))}`);
        process.env.HTTPS_PROXY = proxy;
        results.push(`${execFileSync('curl', curl(hidden))}`);
        console.log(JSON.stringify(results));
    """
    results, calls = compare(script(code), net.http, net.hidden["https"], net.proxy, net.https)
    assert (results, len(calls)) == (["order"] * 5, 5)


def test_a_client_with_its_own_lookup_is_recorded_and_reaches_only_its_addresses(compare, script, net):
    code = """
        import { readFileSync } from 'node:fs';
        import { request } from 'node:https';
        import { Agent, fetch } from 'undici';
        const [port, results] = [new URL(process.argv[2]).port, []];
        const giving = (address) => (_, { all }, done) => done(null, all ? [{ address, family: 4 }] : address, 4);
        const refusing = (_, __, done) => done(new Error('private address'));
        for (const [host, lookup] of [['shop.test', giving('127.0.0.1')], ['localhost', refusing]]) {
          const [url, connect] = [`https://${host}:${port}/pay`, { lookup, ca: readFileSync('ca.pem') }];
          const posted = fetch(url, { method: 'POST', body: 'order', dispatcher: new Agent({ connect }) });
          results.push(await posted.then((answer) => answer.text(), (error) => error.cause.message));
          results.push(await new Promise((resolve) => {
            const read = async (answer) => resolve(`${await answer.toArray()}`);
            const sent = request(url, { method: 'POST', ...connect }, read);
            sent.on('error', (error) => resolve(error.message)).end('order');
          }));
        }
        console.log(JSON.stringify(results));
    """
    results, calls = compare(script(code), net.https)
    assert (results, len(calls)) == (["order", "order", "private address", "private address"], 2)


def test_a_tracer_can_read_the_handshake_of_a_recorded_connection(compare, script, net):
    code = """
        const sent = require('node:https').request(`${process.argv[2]}/pay`, { method: 'POST' }).end('order');
        sent.on('response', (answer) => answer.resume());
        sent.on('socket', (socket) => socket.once('secureConnect', () => {
          const { fingerprint } = socket.getPeerCertificate(true);
          const read = [socket.getCipher().name, socket.getProtocol(), fingerprint];
          console.log(JSON.stringify(read.map((each) => typeof each)));
        }));
    """
    results, calls = compare(script(code, ".cjs"), net.https, NODE_EXTRA_CA_CERTS="ca.pem")
    assert (results, len(calls)) == (["string"] * 3, 1)
