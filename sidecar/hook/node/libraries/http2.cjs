// @ts-check
// Records the requests of `http2.connect`. Its session leads to a server in memory, which gives each request to the
// proxy. The proxy sends it on in HTTP/2.
//
// The proxy reads a whole request before it answers. So one that may wait for its answer, as gRPC's do, goes to the
// server over a session of the client's own, and is reported.
'use strict';

const { EventEmitter, once } = require('node:events');
const { ClientRequest } = require('node:http');
const http2 = require('node:http2');
const { Duplex } = require('node:stream');
const { listensAt, originNow } = require('../kinds/origins.cjs');
const fresh = require('../kinds/fresh.cjs');
const { refusal, routeOf, unprotected } = require('../kinds/links.cjs');
const { guarded, wrap } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const { beforeUse, beginRound } = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');
const trust = require('../kinds/trust.cjs');

/** @typedef {http2.ServerHttp2Stream} Stream */
/** @typedef {http2.IncomingHttpHeaders} Headers */
/** @typedef {{ run: any, token: any, owner: any, own: http2.ClientHttp2Stream }} Origin `own` is the client's end of a stream. */

const TWO_WAY = /grpc|connect\+|eventstream/i;
const ONE_JSON = /\/json\s*(;|$)/; // not jsonl or json-seq
const OF_CONNECTION = /^(:|(connection|keep-alive|transfer-encoding)$)/;
const BODY_BYTES_MAX = 64 << 20;
const { setImmediate: later } = globalThis; // fake timers may replace it

/** @param {Headers} headers */
const endToEnd = (headers) => Object.fromEntries(Object.entries(headers).filter(([name]) => !OF_CONNECTION.test(name)));

/** Returns the two ends of a connection in memory. */
function pair() {
  /** @type {Duplex[]} */
  const ends = [1, 0].map((other) =>
    new Duplex({
      read() {},
      write: (chunk, _, done) => later(() => (ends[other].push(chunk), done())),
      final: (done) => later(() => (ends[other].push(null), done())),
    }).once('close', () => later(() => ends[other].destroy())),
  );
  return ends;
}

/**
 * Sends a request over a connection to the proxy.
 * @param {Stream} stream @param {Headers} head @param {Origin} origin @param {import('node:net').Socket} socket
 */
async function record(stream, head, { run, token, own }, socket) {
  /** @type {Buffer[]} */
  const chunks = [];
  if (!stream.readableEnded) await once(stream.on('data', (chunk) => chunks.push(Buffer.from(chunk))), 'end');
  if (own.aborted || stream.closed) return void stream.destroy(); // half a request must not be sent as a whole one
  const [path, body, headers] = [head[':path'], Buffer.concat(chunks), endToEnd({ host: head[':authority'], ...head })];
  if (run && (headers['dhp-run'] ?? run.token) === run.token) {
    const values = guarded('fresh values', () => fresh.header(run, path, body, JSON.stringify(headers)));
    Object.assign(headers, { 'dhp-run': headers['dhp-run'] ?? (await token) }, values && { 'dhp-fresh': values });
  } else if (!run && (await token)) headers['dhp-run'] ??= await token; // a foreign request's
  if (body.length) headers['content-length'] = `${body.length}`;
  const request = new ClientRequest({ method: head[':method'], path, headers, createConnection: () => socket });
  beginRound(run);
  const [answer] = await once(request.on('error', (error) => stream.destroy(error)).end(body), 'response');
  beginRound(run);
  stream.respond({ ':status': answer.statusCode, ...endToEnd(answer.headers) });
  answer.on('error', stream.destroy.bind(stream)).pipe(stream);
}

/**
 * Passes a request on, in both directions at once.
 * @param {Stream} stream @param {Headers} head @param {http2.ClientHttp2Session} session
 */
async function forward(stream, head, session) {
  const cancel = new AbortController();
  const request = session.request(head, { endStream: stream.endAfterHeaders, signal: cancel.signal });
  /** @type {Headers} */
  let trailers = {};
  stream.once('close', () => cancel.abort()).once('wantTrailers', () => stream.sendTrailers(trailers));
  request.on('error', (error) => stream.destroy(error)).once('trailers', (found) => (trailers = found));
  request.once('close', () => (request.rstCode || !stream.headersSent) && stream.destroy(new Error('reset')));
  if (!stream.endAfterHeaders) stream.pipe(request);
  const [answer, flags] = await once(request, 'response');
  const endStream = Boolean(flags & http2.constants.NGHTTP2_FLAG_END_STREAM);
  stream.respond(answer, { endStream, waitForTrailers: !endStream });
  request.pipe(stream);
}

/**
 * Returns a client's session whose requests are recorded.
 * @param {any} route See links.cjs.
 * @param {(more?: object) => http2.ClientHttp2Session} connect The client's own call, with more options.
 */
function bridge(route, connect) {
  const [near, far] = pair();
  const session = connect({ createConnection: () => near });
  /** @type {Map<number | undefined, Origin>} */
  const origins = new Map();
  /** @type {http2.ClientHttp2Session | undefined} */
  let direct;
  /** @type {import('node:net').Socket | undefined} The first connection, if a request was waiting for it. */
  let spare;
  let passing = 0;

  function directSession() {
    if (proxy.OFFLINE) throw refusal(route.host);
    if (!direct || direct.closed || direct.destroyed) direct = connect().on('error', () => {});
    return direct;
  }

  /** Returns the proxy's connection, or nothing if the client must use its own. @param {any} run @param {Duplex} owner */
  async function open(run, owner) {
    const tie = (/** @type {Duplex} */ socket) => owner.once('close', () => socket.destroy());
    return (await proxy.open({ ...route, http2: true }, route.tls && trust.describe(route.tls), run, tie)).socket;
  }

  /** @param {Stream} stream @param {Headers} head @param {Origin} origin */
  async function serve(stream, head, origin) {
    const type = `${head['content-type']}`;
    const length = Number(head['content-length'] ?? (origin.own.writableEnded || ONE_JSON.test(type) ? 0 : Infinity));
    const isWhole = length <= BODY_BYTES_MAX && !TWO_WAY.test(type) && !head.te && !head.expect;
    await connected;
    const first = spare;
    spare = undefined;
    stream.once('close', () => first?.destroy());
    const socket = isWhole && !stream.destroyed && (first ?? (await open(origin.run, stream)));
    if (stream.destroyed) return undefined;
    if (socket) return record(stream, head, origin, socket);
    unprotected(route, 'they use HTTP/2', head[':path']);
    const refused = beforeUse(route, origin.run);
    if (refused) throw refused;
    passing += 1;
    directSession().ref();
    stream.once('close', () => (passing -= 1) || direct?.unref());
    return forward(stream, head, directSession());
  }

  // If the proxy cannot reach the server, the client meets its own error.
  const connected = open(runs.current(), near).then(async (socket) => {
    if (socket && origins.size) spare = socket;
    else if (socket) socket.destroy();
    else (await once(directSession(), 'connect'))[0].unref();
  });
  connected.catch((error) => session.destroy(error));
  wrap(session, 'emit', (/** @type {Function} */ emit, /** @type {any[]} */ args) => {
    if (args[0] !== 'connect') return emit.apply(session, args);
    return connected.then(() => later(() => session.destroyed || emit.apply(session, args)), () => {});
  });
  wrap(session, 'request', (/** @type {Function} */ request, /** @type {any[]} */ args) => {
    const own = request.apply(session, args);
    origins.set(own.id, { ...originNow(), own });
    return own.once('close', origins.delete.bind(origins, own.id));
  });
  near.once('close', () => direct?.destroy());
  const server = http2.createServer().on('stream', (stream, head) => {
    const origin = origins.get(stream.on('error', () => {}).id);
    if (origin) runs.using(origin.owner ?? false, () => serve(stream, head, origin).catch((error) => origin.own.destroy(error)));
  });
  server.emit = EventEmitter.prototype.emit; // without the patch for the agent's servers
  server.emit('connection', far);
  return session;
}

function install() {
  wrap(http2, 'connect', (/** @type {Function} */ original, /** @type {any[]} */ args) => {
    const [options, listener] = typeof args[1] === 'function' ? [{}, args[1]] : [args[1] ?? {}, args[2]];
    const { hostname, port, protocol } = (typeof args[0] === 'string' ? new URL(args[0]) : args[0]) ?? {};
    const server = { host: proxy.bare(hostname), port: Number(port || (protocol === 'http:' ? 80 : 443)) };
    if (listensAt(server)) return original(...args);
    const route = routeOf(server, options, protocol !== 'http:');
    const isOwn = ['createConnection', 'host', 'port', 'path', 'socket'].some((name) => options[name]);
    const isPlain = hostname && /^https?:$/.test(protocol) && !isOwn && !route.obstacle && !trust.hasLimits(options);
    if (!isPlain || !proxy.records(server) || proxy.COMMAND) {
      if (proxy.OFFLINE) throw refusal(hostname);
      return original(...args);
    }
    const session = bridge(route, (more) => original(args[0], { ...options, ...more }));
    return listener ? session.once('connect', listener) : session;
  });
}

module.exports = { install };
