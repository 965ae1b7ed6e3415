// Makes a client's socket read from and write to another connection, the carrier.
//
// The client keeps the object that Node made for it, so until a carrier is attached it can still connect by itself.
'use strict';

const { AsyncResource } = require('node:async_hooks');
const { X509Certificate } = require('node:crypto');
const { Socket } = require('node:net');
const { replace, wrap } = require('../core/patching.cjs');
const runs = require('../core/runs.cjs');

const { _final: shutDown, _writeGeneric: writeOwn } = Socket.prototype; // before it is patched

class Transport {
  carrier;
  /** Whether the socket's own connection has been closed. */
  isRetired = false;
  /** The asynchronous context of the latest request, in which the carrier's events are delivered. */
  #context;
  #socket;
  #isReferenced = true;
  /** The connection to the proxy on which an answer is awaited. */
  #asking;
  #isWatching = false;
  #beforeAnswer;

  constructor(socket) {
    this.#socket = socket;
  }

  /** Ties a connection's life to the socket's: it is closed with it, and keeps the process alive only if that does. */
  watch(connection) {
    this.#asking = connection;
    if (this.#socket.destroyed) connection.destroy();
    if (!this.#isReferenced) connection.unref();
    if (this.#isWatching) return;
    this.#isWatching = true;
    const socket = this.#socket;
    const both = (name) => [this.#asking, this.carrier].forEach((each) => each?.[name]());
    socket.once('close', () => {
      both('destroy');
      this.#context?.emitDestroy();
      this.#context = undefined;
    });
    for (const name of ['ref', 'unref']) {
      replace(socket, name, () => {
        this.#isReferenced = name === 'ref';
        both(name);
        return this.carrier ? socket : Object.getPrototypeOf(socket)[name].call(socket);
      });
    }
  }

  /** Begins a request of a run, or of an incoming request. Runs share connections, and one's error handler must not work for another. */
  begin(run) {
    const make = () => new AsyncResource('DHP_REQUEST');
    this.#context?.emitDestroy();
    this.#context = run === (runs.current() ?? runs.request()) ? make() : runs.using(run ?? false, make);
  }

  /** Calls `action` once, before the client gets the next bytes from either connection. */
  beforeAnswer(action) {
    const socket = this.#socket;
    if (!this.#beforeAnswer) {
      wrap(socket, 'push', (push, args) => {
        this.#beforeAnswer.pop()?.();
        return push.apply(socket, args);
      });
    }
    this.#beforeAnswer = [action];
  }

  /** Closes the socket's own connection, without the client noticing. */
  retire() {
    const socket = this.#socket;
    if (this.isRetired) return;
    this.isRetired = true;
    this.stopReading();
    shutDown.call(socket, () => {});
  }

  /** From now on, only the carrier is read. */
  stopReading() {
    if (this.#socket._handle?.reading) this.#socket._handle.readStop();
    replace(this.#socket, '_read', () => this.carrier?.resume());
  }

  attach(carrier) {
    const socket = this.#socket;
    this.carrier = carrier;
    this.stopReading();
    const deliver = (event, action) =>
      carrier.on(event, (value) => {
        if (this.carrier !== carrier) return;
        socket._unrefTimer(); // restarts the socket's idle timeout
        if (this.#context) this.#context.runInAsyncScope(action, null, value);
        else action(value);
      });
    deliver('data', (chunk) => socket.push(chunk) || carrier.pause());
    deliver('end', () => (socket.push(null), socket.read(0)));
    deliver('error', (error) => socket.destroy(error));
    carrier.resume();
  }

  /** Gives a socket that has never connected its own reading back. */
  detach() {
    this.carrier?.destroy();
    this.carrier = undefined;
    delete this.#socket._read;
  }

  /** Waits for the socket's own handshake, in place of a write. Node reports its failure as that of such a write. */
  async awaitHandshake() {
    const socket = this.#socket;
    wrap(socket, 'destroy', (destroy, [error, ...rest]) => {
      const asWrite = () =>
        Object.assign(new Error(`write EPROTO ${error.message}`), {
          errno: -require('node:os').constants.errno.EPROTO,
          code: 'EPROTO',
          syscall: 'write',
        });
      return destroy.call(socket, error?.library === 'SSL routines' ? asWrite() : error, ...rest);
    });
    await new Promise((resolve) => socket.once('secureConnect', resolve));
    delete socket.destroy;
  }

  write(bytes) {
    return new Promise((resolve, reject) => {
      const done = (error) => (error ? reject(error) : resolve());
      this.#socket._unrefTimer();
      if (this.carrier) this.carrier.write(bytes, done);
      else writeOwn.call(this.#socket, false, bytes, 'buffer', done);
    });
  }

  end(done) {
    if (this.carrier) this.carrier.end(() => done());
    else if (this.isRetired) done();
    else shutDown.call(this.#socket, done);
  }

  /** Gives a socket that makes no handshake of its own the certificate that the proxy has been shown. */
  showCertificate(der) {
    replace(this.#socket, 'getPeerX509Certificate', () => new X509Certificate(der));
    replace(this.#socket, 'getPeerCertificate', () => new X509Certificate(der).toLegacyObject());
  }

  /** Tells the client that its socket has connected, in the steps that Node would take. */
  announce(options) {
    const socket = this.#socket;
    const { remoteAddress: address, remoteFamily: family } = this.carrier;
    replace(socket, 'pending', false);
    socket._peername ??= { address, family, port: Number(options.port) };
    socket._sockname ??= this.carrier.address();
    if (socket.connecting) {
      socket.connecting = false;
      socket.emit('connect');
      socket.emit('ready');
    }
    if (!socket.encrypted || socket.destroyed) return;
    // This listener of Node's reports an end before the handshake.
    for (const each of socket.listeners('end')) if (each.name === 'onConnectEnd') socket.off('end', each);
    const alpnProtocol =
      Array.isArray(options.ALPNProtocols) && options.ALPNProtocols.includes('http/1.1') && 'http/1.1';
    const authorized = options.rejectUnauthorized !== false;
    Object.assign(socket, { secureConnecting: false, _secureEstablished: true, authorized, alpnProtocol });
    // Tracers read this of every connected socket. The handshake is the proxy's, and a replay has none.
    replace(socket, 'getCipher', () => ({ name: 'unknown', standardName: 'unknown', version: socket.getProtocol() }));
    socket.emit('secureConnect');
  }
}

module.exports = { Transport };
