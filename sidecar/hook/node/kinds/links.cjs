// Decides, for one outgoing socket, whether the proxy carries its HTTP requests.
//
// If the socket is known to be an HTTP client's when it connects, the proxy is asked first. Otherwise, and if the
// proxy could not connect, the client connects by itself and meets its own errors. The proxy is then asked at the
// first request, and the client's connection is closed unused. That also covers a tunnel through the user's proxy.
'use strict';

const { errorMonitor } = require('node:events');
const net = require('node:net');
const { isForAgent, listensAt, originOn } = require('./origins.cjs');
const { guarded, replace } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const { Request } = require('./requests.cjs');
const runs = require('../core/runs.cjs');
const { foreignTokenOfUse } = require('../core/background.cjs');
const { Transport } = require('./transport.cjs');
const trust = require('./trust.cjs');
const { beforeUse, beginRound } = require('../core/reports.cjs');

const ATTEMPTS_MAX = 2;
const OWN_CONNECTION = ['lookup', 'localAddress', 'localPort', 'blockList'];
const ABSOLUTE = /^(https?):\/\/(?:[^/?@]*@)?([^/?]*)/i;

/** An exception of the client's listeners must be uncaught, as it is alone. Fake timers may replace this function. */
const { nextTick: outsidePromise } = process;

const refusal = (host) => new Error(`a call to ${host} was refused, because no call leaves a test`);

/** Tells the sidecar that a recorded host is called directly. In a test, throws instead. */
function unprotected(server, reason, target = '') {
  if (listensAt(server)) return;
  if (proxy.OFFLINE) throw refusal(server.host);
  if (!proxy.records(server)) return;
  const [address, path] = [proxy.authorityOf(server), target.replace(/^\w+:\/\/[^/]*|\?.*/g, '').slice(0, 1000)];
  const refused = proxy.report('direct', { url: address + path }, runs.current()?.token ?? foreignTokenOfUse())?.error; // a model's, under a cap
  if (refused) throw Object.assign(refused, { message: refused.message.replace(address + path, address) });
  proxy.note(`calls to ${server.host} are not protected, because ${reason}; a re-run repeats them`);
}

const serverOf = (authority, isSecure) => ({ port: isSecure ? 443 : 80, ...proxy.splitAuthority(authority) });

/** Returns the server in a request's target. Such a request is meant for a proxy at the socket's other end. */
function namedIn(target) {
  const [, scheme, authority] = ABSOLUTE.exec(target) ?? [];
  return scheme && serverOf(authority, scheme.length > 4);
}

/** Returns a promise of a socket's event. It is never settled if the socket fails, which the client is told anyway. */
const eventOf = (socket, name) => new Promise((resolve) => socket.once(name, resolve));

/**
 * A route is a server as a client would reach it: `host` and `port`, the `tls` options, the user's proxy as `via`, and
 * as `obstacle` the reason why the proxy cannot connect in the same way.
 */
function routeOf(server, options, isSecure) {
  const ownTls = isSecure && trust.isOwn(options, server.host) && 'the client has its own TLS settings';
  const ownWay = OWN_CONNECTION.some((name) => options[name]) && 'the client has its own way to connect';
  return { ...server, tls: isSecure ? options : undefined, obstacle: server.obstacle || ownWay || ownTls };
}

/** Returns the addresses that a client's own `lookup` gives for a host, when it is called as Node would call it. */
function addressesOf(host, { lookup, family, hints = 0, autoSelectFamily = net.getDefaultAutoSelectFamily?.() }) {
  if (net.isIP(host)) return [];
  const all = autoSelectFamily && family !== 4 && family !== 6;
  return new Promise((resolve, reject) => {
    lookup(host, { family, hints, ...(all && { all }) }, (error, found) => {
      const addresses = [found].flat().map((each) => each?.address ?? each).filter((each) => net.isIP(each));
      if (error || !addresses.length) reject(error ?? new Error(`no address for ${host}`));
      else resolve(addresses);
    });
  });
}

class Link {
  /** Where the socket's bytes go if the hook does nothing. */
  route;
  /** Whether its bytes are read as requests. */
  isHttp = false;
  /** Whether it has begun with another protocol, such as SOCKS. */
  isForeign = false;
  /** Whether it is a tunnel that leads nowhere, in a test. */
  isFeigned = false;
  /** Whether the proxy has said to connect directly. */
  isReleased = false;
  #socket;
  #options;
  #transport;
  /** Whether only the client's own resolver keeps the proxy from connecting as it would. */
  #needsLookup;
  /** The client's own call of connect(), while it has not been made. */
  #connect;
  /** How often the proxy may still be asked. */
  #attempts = ATTEMPTS_MAX;
  /** Whether the latest request is for the proxy to record, and whether another protocol has followed it. */
  #isRecorded = false;
  #hasSwitched = false;
  #request;
  #origin;

  /** `isForClient` says that an HTTP client has made the socket. */
  constructor(socket, server, options, isForClient) {
    [this.#socket, this.#options, this.#transport] = [socket, options, new Transport(socket)];
    this.route = routeOf(server, options, socket.encrypted);
    this.#needsLookup = options.lookup && !routeOf(server, { ...options, lookup: undefined }, socket.encrypted).obstacle;
    this.route.a2a = Boolean(isForClient) && isForAgent(options);
    this.isForClient = isForClient;
  }

  /** Whether the proxy can be asked before the client connects. */
  get canAskFirst() {
    const { route } = this;
    const checksFirst = route.tls && trust.hasLimits(route.tls) && !proxy.OFFLINE;
    return proxy.records(route) && (!route.obstacle || this.#needsLookup) && !checksFirst && !listensAt(route);
  }

  /** Connects through the proxy, or else calls `connect`. */
  async askFirst(connect, onConnect) {
    const socket = this.#socket;
    this.#connect = connect;
    if (this.isFeigned) this.#transport.stopReading();
    if (onConnect) socket.once('connect', onConnect);
    // A filter of addresses, against request forgery, listens from the moment that it has made the socket.
    // So does a mock that lets a request pass, on a socket that no agent manages.
    const mocks = Number('_agentKey' in this.#options && !socket.listenerCount('agentRemove'));
    if (socket.listenerCount('lookup') > mocks) this.route.obstacle = 'the client has its own way to connect';
    else {
      if (this.#needsLookup) await this.#lookUp();
      if (!socket.destroyed) await this.#ask(runs.current());
    }
    if (socket.destroyed) return;
    if (this.#transport.carrier) {
      this.#readRequests();
      outsidePromise(() => socket.destroyed || this.#transport.announce(this.#options));
    } else if (proxy.OFFLINE && !this.isReleased) throw refusal(this.route.host);
    else this.#connectOwn();
  }

  /** Has the proxy connect only where the client's resolver says, since that may be a filter. A test has no name server. */
  async #lookUp() {
    const { route } = this;
    route.addresses = proxy.OFFLINE ? [] : await addressesOf(route.host, this.#options);
    route.obstacle = undefined;
  }

  #connectOwn() {
    const connect = this.#connect;
    this.#connect = undefined;
    this.#transport.detach();
    connect();
  }

  /** Asks the proxy for a connection, and attaches it if there is one. */
  async #ask(run) {
    const [transport, { route }] = [this.#transport, this];
    const { status, socket, certificate } = await proxy.open(
      route,
      route.tls && trust.describe(route.tls),
      run,
      (each) => transport.watch(each),
    );
    this.#attempts -= 1;
    this.isReleased = status === 421;
    if (status === 502 && this.#connect && run) this.#confirmFailure(run);
    if (!socket) return;
    if (!this.#connect) transport.retire();
    else if (certificate) transport.showCertificate(Buffer.from(certificate, 'base64'));
    transport.attach(socket);
  }

  /** Tells the sidecar if the client cannot connect either. Only then may a re-run be given that failure. */
  #confirmFailure(run) {
    const [socket, { route }] = [this.#socket, this];
    const url = `${route.tls ? 'https' : 'http'}://${proxy.authorityOf(route)}`;
    const confirm = () => guarded('a failed connection', () => proxy.report('unreachable', { url }, run.token));
    socket.once(errorMonitor, confirm);
    socket.once(socket.encrypted ? 'secureConnect' : 'connect', () => socket.off(errorMonitor, confirm));
  }

  #readRequests() {
    this.isHttp = true;
    replace(this.#socket, '_final', (done) => {
      if (this.#socket.connecting) this.#socket.once('connect', () => this.#socket._final(done));
      else if (!this.#request?.headers) this.#transport.end(done);
      else this.#flush().then(() => this.#transport.end(done), done);
    });
  }

  /** Sends what the client has written. */
  async write(bytes) {
    if (!this.isHttp && bytes.length) this.#readRequests();
    let rest = bytes;
    while (rest.length && !this.#hasSwitched) {
      if (!this.#request) [this.#request, this.#origin] = [new Request(), originOn(this.#socket)];
      const request = this.#request;
      const wasRouted = Boolean(request.headers);
      rest = request.read(rest);
      if (!request.headers) return;
      if (request.method === 'CONNECT') return this.#openTunnel(request, rest);
      if (!wasRouted) await this.#route(request);
      if (!(this.#isRecorded && this.#origin.run && request.isShort)) await this.#flush();
      if (!request.isComplete) continue;
      this.#request = undefined;
      this.#hasSwitched = /websocket|spdy|tcp/i.test(request.headers.upgrade);
    }
    if (!rest.length) return;
    this.#beforeDirectWrite(runs.current());
    await this.#transport.write(rest);
  }

  #beforeDirectWrite(run) {
    const refused = !this.#transport.carrier && beforeUse(this.route, run);
    if (refused) throw refused;
  }

  async #flush() {
    const { run, token } = this.#isRecorded ? this.#origin : {};
    this.#beforeDirectWrite(this.#origin?.run);
    const bytes = this.#request.take(run, await token);
    if (this.#isRecorded && bytes.length) {
      beginRound(run);
      this.#transport.beforeAnswer(() => beginRound(run));
    }
    await this.#transport.write(bytes);
  }

  /** Lets the client open a tunnel through the user's proxy, and makes the tunnel's end the socket's route. */
  async #openTunnel(request, rest) {
    const [socket, { route }] = [this.#socket, this];
    const headers = request.pairs.filter(([name]) => !/^(host|(proxy-)?connection|content-length)$/i.test(name));
    const via = proxy.isAt(route)
      ? undefined
      : { url: `${route.tls ? 'https' : 'http'}://${proxy.authorityOf(route)}`, headers };
    const obstacle = route.obstacle || (route.via && 'the client has a chain of proxies');
    this.route = { ...serverOf(request.target, true), via, obstacle };
    [this.#request, this.isHttp, this.#attempts, this.isReleased] = [undefined, false, ATTEMPTS_MAX, false];
    if (proxy.OFFLINE && !listensAt(route)) {
      this.isFeigned = true;
      this.#transport.detach();
      this.#transport.retire();
      this.#connect = undefined;
      outsidePromise(() => socket.push('HTTP/1.1 200 OK\r\n\r\n'));
      return;
    }
    if (this.#connect) {
      this.#connectOwn();
      await eventOf(socket, socket.encrypted ? 'secureConnect' : 'connect');
    }
    await this.#transport.write(Buffer.concat([request.take(), rest]));
  }

  /** Chooses the connection for a request whose head has been read. */
  async #route(request) {
    const [socket, transport, { route }] = [this.#socket, this.#transport, this];
    let server = namedIn(request.target) ?? route;
    if (this.isForeign) server = serverOf(request.headers.host ?? route.host, socket.encrypted);
    const isToProxy = proxy.isAt(route) && !this.isForeign;
    if (!isToProxy && !transport.carrier && !this.isReleased && !listensAt(server))
      await this.#askLate(server, request);
    if (transport.carrier) transport.begin(this.#origin.owner);
    this.#isRecorded = (isToProxy || Boolean(transport.carrier)) && (proxy.records(server) || proxy.isAt(server));
  }

  async #askLate(server, request) {
    let reason = this.isForeign ? 'the client has its own proxy' : this.route.obstacle;
    if (request.headers.upgrade) reason ||= 'they switch to another protocol';
    if (this.#socket.secureConnecting) await this.#transport.awaitHandshake();
    const isSettled = () => this.#transport.carrier || this.isReleased;
    while (!isSettled() && !reason && proxy.records(server) && this.#attempts > 0) await this.#ask(this.#origin.run);
    if (!isSettled()) unprotected(server, reason || "the sidecar's proxy cannot connect there", request.target);
  }
}

module.exports = { Link, namedIn, refusal, routeOf, unprotected };
