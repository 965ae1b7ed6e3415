// Uses connections in unusual ways, and prints the results: connections.mjs HTTP_URL HTTPS_URL
import { AsyncLocalStorage } from 'node:async_hooks';
import { once } from 'node:events';
import http from 'node:http';
import https from 'node:https';
import net from 'node:net';
import tls from 'node:tls';
import undici from 'undici';

const [plain, secure] = process.argv.slice(2);
const method = 'POST';

async function post(url, options) {
  const request = (url.startsWith('https') ? https : http).request(url, { method, ...options }).end('o');
  return `${await (await once(request, 'response'))[0].toArray()}`;
}

const WAYS = {
  aborted() {
    const controller = new AbortController();
    const answer = post(secure, { signal: controller.signal });
    controller.abort();
    return answer;
  },
  noAgent: () => post(secure, { agent: false }),
  ownSocket: () => post(plain, { createConnection: ({ port, host }) => net.connect(port, host) }),
  ownTlsSocket: () => post(secure, { createConnection: ({ port, host }) => tls.connect(port, host) }),
  otherHost: () => post(plain, { headers: ['Host', 'other', 'Content-Length', '1'] }),
  async streamed() {
    const body = ReadableStream.from([Buffer.from('a'), Buffer.from('b')]);
    return (await fetch(secure, { method, body, duplex: 'half' })).text();
  },
  queued() {
    const agent = new https.Agent({ keepAlive: true, maxSockets: 1 });
    return Promise.all([1, 2].map((each) => post(`${secure}/${each}`, { agent })));
  },
  pipelined() {
    const client = new undici.Client(plain, { pipelining: 2 });
    const get = async (path) => (await client.request({ path, method: 'GET', blocking: false })).body.text();
    return Promise.all(['/1', '/2'].map(get));
  },
  async mayUseHttp2() {
    return (await undici.fetch(secure, { method, body: 'o', dispatcher: new undici.Agent({ allowH2: true }) })).text();
  },
  async context() {
    const storage = new AsyncLocalStorage();
    const get = () =>
      new Promise((done) => http.get(plain, (answer) => answer.resume().on('end', () => done(storage.getStore()))));
    return [await storage.run(1, get), await storage.run(2, get)];
  },
  async events() {
    const [socket] = await once(
      https.get(secure, { agent: false }, (answer) => answer.resume()),
      'socket',
    );
    const seen = [];
    for (const event of ['connect', 'ready', 'secureConnect'])
      socket.on(event, () => seen.push(event, socket.authorized));
    socket.on('secureConnect', () => seen.push(socket.getPeerCertificate().fingerprint256));
    return [seen, await once(socket, 'close')];
  },
};

const results = {};
for (const [name, way] of Object.entries(WAYS)) results[name] = await way().catch((error) => error.code);
console.log(JSON.stringify(results));
