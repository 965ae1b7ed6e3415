// Watches outgoing sockets, and gives those that speak HTTP to their link.
//
// Every client ends in these two methods, whatever its names are after bundling. Mocks and cassettes work above them,
// so they see neither the proxy nor the run's headers.
'use strict';

const { Socket } = require('node:net');
const { isInUseOn, listensAt, purposeOf } = require('../kinds/origins.cjs');
const { Link, namedIn, refusal, unprotected } = require('../kinds/links.cjs');
const { guarded, hiddenIn, wrap } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');
const { beforeUse } = require('../core/reports.cjs');

const REQUEST_LINE = /^([A-Z-]+) (\S+)( HTTP\/1\.[01]\r\n|$)/;
const START_BYTES = 2048;
const { nextTick } = process; // fake timers may replace it

/** By socket: its link, or null if the hook leaves it alone. */
const links = new WeakMap();
/** By outgoing socket: its server, and the run that has written to it before it was connected. */
const [servers, earlyWriters] = [new WeakMap(), new WeakMap()];

/** Returns the options and the callback in the arguments of connect(). net.connect() passes them as a pair. */
function connectArguments(args) {
  const given = Array.isArray(args[0]) ? args[0] : args;
  const callback = typeof given.at(-1) === 'function' ? given.at(-1) : undefined;
  return [
    Object(given[0]) === given[0] ? given[0] : { port: given[0], host: typeof given[1] === 'string' && given[1] },
    callback,
  ];
}

function askFirst(socket, link, connect, onConnect) {
  nextTick(() => socket.destroyed || link.askFirst(connect, onConnect).catch((error) => socket.destroy(error)));
}

/** Tells the sidecar of a socket that stays direct, or ends it in a test. */
function leaveAlone(socket, server, reason, target) {
  links.set(socket, null);
  try {
    unprotected(server, reason, target);
  } catch (error) {
    socket.destroy(error);
  }
}

/** HTTP/2 takes a socket's handle, so none of its writes is seen. */
function watchForHttp2(socket, server) {
  socket.once(socket.encrypted ? 'secureConnect' : 'connect', () => {
    const session = hiddenIn(socket, 'boundSession') ?? hiddenIn(socket, 'session');
    if (socket.alpnProtocol !== 'h2' && !session?.request) return;
    leaveAlone(socket, server, 'they use HTTP/2');
    const refused = beforeUse(server, runs.current());
    if (refused) socket.destroy(refused);
    if (!session?.request) return;
    wrap(session, 'request', function (original, args) {
      const error = beforeUse(server, runs.current());
      if (error) throw error;
      return original.apply(this, args);
    });
  });
}

/** Makes a socket's link. Returns whether that has taken over the connecting. */
function takeOver(socket, original, args) {
  const [options, callback] = connectArguments(args);
  const server = { host: proxy.bare(options.host || 'localhost'), port: Number(options.port) };
  links.set(socket, null);
  servers.set(socket, options.path ? { path: String(options.path) } : server);
  if (options.path || !Number.isInteger(server.port) || server.port < 1 || server.port > 65535) return false;
  const purpose = purposeOf(options, server);
  const link = new Link(socket, server, options, Boolean(purpose));
  links.set(socket, link);
  if (purpose !== 'requests' || !link.canAskFirst) {
    if (!proxy.isAt(server)) watchForHttp2(socket, server);
    return false;
  }
  socket.connecting = true;
  // The callback of a TLS socket begins its handshake.
  if (socket.encrypted) askFirst(socket, link, () => (watchForHttp2(socket, server), original.apply(socket, args)));
  else askFirst(socket, link, () => original.call(socket, options), callback);
  return true;
}

/** Returns the link of a TLS socket that was made from another socket, as in a tunnel. */
function linkOver(socket) {
  const [below, options] = [links.get(socket._parent), hiddenIn(socket, 'connect-options')];
  let link = null;
  if (below && options) {
    link = new Link(socket, below.route, options, below.isForClient);
    Object.assign(link, { isForeign: below.isForeign, isFeigned: below.isFeigned });
  }
  links.set(socket, link);
  return link;
}

let watchesTunnels = false;

/** Watches the TLS handshakes in tunnels. In a test, a tunnel leads nowhere, so the proxy is asked instead. */
function watchTunnels() {
  if (watchesTunnels) return;
  watchesTunnels = true;
  wrap(require('node:tls').TLSSocket.prototype, '_start', function (original, args) {
    const link = !links.has(this) && guarded('a tunnel', () => linkOver(this));
    if (link) watchForHttp2(this, link.route);
    if (!link?.isFeigned) return original.apply(this, args);
    const refuse = () => this.destroy(refusal(link.route.host));
    return link.canAskFirst ? askFirst(this, link, refuse) : refuse();
  });
}

const asBuffer = ({ chunk, encoding }) => (typeof chunk === 'string' ? Buffer.from(chunk, encoding) : chunk);

/** Returns the bytes of a write if the socket's link is to send them. */
function bytesForLink(socket, [isSeveral, data, encoding]) {
  const link = links.has(socket) || !socket.encrypted ? links.get(socket) : linkOver(socket);
  if (!link || (link.isForeign && !link.isHttp && !isInUseOn(socket))) return undefined;
  const bytes = Buffer.concat((isSeveral ? data : [{ chunk: data, encoding }]).map(asBuffer)); // a copy
  if (link.isHttp || (link.isFeigned && !bytes.length)) return bytes;
  const [, method, target, version] = REQUEST_LINE.exec(bytes.toString('latin1', 0, START_BYTES)) ?? [];
  if (!(version || (method && bytes.length > START_BYTES))) {
    link.isForeign ||= bytes.length > 0;
    return undefined;
  }
  if (method === 'CONNECT') watchTunnels();
  const [{ route }, named] = [link, namedIn(target)];
  if (method === 'CONNECT' || link.isForeign || proxy.isAt(route)) return bytes;
  const isDirect = link.isReleased || listensAt(route) || !(proxy.records(route) || proxy.OFFLINE);
  if (isDirect && !named) links.set(socket, null);
  else if (link.isForClient || isInUseOn(socket)) return bytes;
  else leaveAlone(socket, named ?? route, 'the hook does not know their client', target);
  return undefined;
}

/** Reports a write that no link carries. Node repeats an early one in the context of the code that has connected. */
function noteDirectWrite(socket, [, data]) {
  const server = servers.get(socket) ?? servers.get(socket._parent);
  if (!server || !data?.length) return undefined;
  if (socket.connecting) return void earlyWriters.set(socket, runs.current());
  const run = earlyWriters.get(socket) ?? runs.current();
  earlyWriters.delete(socket);
  return beforeUse(links.get(socket)?.route ?? server, run);
}

function install() {
  wrap(Socket.prototype, 'connect', function (original, args) {
    return guarded('a connection', () => takeOver(this, original, args)) ? this : original.apply(this, args);
  });
  wrap(Socket.prototype, '_writeGeneric', function (original, args) {
    // While a socket connects, Node keeps the write and makes it again.
    const bytes = !this.connecting && guarded('a write', () => bytesForLink(this, args));
    if (!bytes) {
      const refused = guarded('a write', () => noteDirectWrite(this, args));
      return refused ? nextTick(args[3], refused) : original.apply(this, args);
    }
    [this._pendingData, this._pendingEncoding] = [null, ''];
    const done = (error) => (error ? nextTick(args[3], error) : nextTick(args[3]));
    links.get(this).write(bytes).then(done, done);
    return undefined;
  });
}

module.exports = { install };
