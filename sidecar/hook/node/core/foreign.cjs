// @ts-check
// Tells the work of another user's request, which is no task's; see `sidecar/recorder/proxy/admission/foreign.py`.
'use strict';

const proxy = require('./proxy.cjs');

const PATHS_MAX = 256;
const TOKEN = /^fr[0-9a-f]{32}$/;
/** @type {Set<string>} The paths at which the sidecar has sent messages. A client of A2A 0.3 names no version. */
const a2aPaths = new Set();
/** @type {WeakMap<object, string>} By connection, the token of its last foreign request. */
const lastTokens = new WeakMap();

/** An incoming request that may be foreign. The sidecar is asked only if it makes a call. */
class Request {
  /** @type {object} */
  #question;
  /** @type {string | undefined} */
  #sender;
  /** @type {string | undefined} */
  #token;
  /** @type {object} */
  #connection;
  #isLent = false;
  isOpen = true;
  hasClient = true;

  /** @param {{ peer: string, target: string }} question @param {string | undefined} sender @param {object} connection */
  constructor(question, sender, connection = {}) {
    [this.#question, this.#sender, this.#connection] = [question, sender, connection];
  }

  /** Its token, or '' if it is not foreign or has been answered. The first read blocks. */
  get token() {
    if (!this.isOpen) return '';
    if (this.#token !== undefined) return this.#token;
    const question = { ...this.#question, after: lastTokens.get(this.#connection) ?? '' };
    const token = proxy.report('foreign', question, this.#sender)?.token ?? '';
    lastTokens.set(this.#connection, token);
    return (this.#token = token);
  }

  /**
   * Returns a child's variables, with which its calls are foreign until this request ends.
   * @param {Record<string, unknown>} env
   */
  lend(env) {
    if (!this.#isLent) proxy.report('foreign', { lent: this.#token });
    this.#isLent = true;
    const ours = String(proxy.URL_TEXT).split('@')[0];
    const theirs = ours.replace('//agent:', `//${this.#token}:`);
    const entries = Object.entries(env);
    return Object.fromEntries(entries.map(([name, value]) => [name, typeof value === 'string' ? value.replaceAll(ours, theirs) : value]));
  }

  /** Notes that the client is gone. The handler may go on, and may never end the response. */
  abandon() {
    this.hasClient = false;
    if (this.#isLent) this.close();
  }

  /** Notes that the response has been ended. */
  close() {
    if (this.isOpen && this.#isLent) proxy.report('foreign', { ended: this.#token });
    this.isOpen = false;
  }
}

/**
 * Returns an incoming request, unless it is a run's or one of A2A.
 * @param {Record<string, string | undefined>} headers
 * @param {string} target
 * @param {import('node:net').Socket | undefined} socket
 */
function requestOf(headers, target, socket) {
  const [token, path] = [headers['dhp-run'], target.replace(/\/*(\?.*)?$/s, '')];
  if (token && headers['a2a-version'] && a2aPaths.size < PATHS_MAX) a2aPaths.add(path);
  // Middleware may check or log the caller when the sidecar looks at a task or at the card.
  if (headers['dhp-poll'] && !token && !proxy.COMMAND) return new Request({ peer: 'sidecar', target: path.slice(0, 1000) || '/' }, token);
  if (proxy.COMMAND || headers['a2a-version'] || a2aPaths.has(path) || (token && !TOKEN.test(token))) return undefined;
  return new Request({ peer: `${socket?.remoteAddress}:${socket?.remotePort}`, target: target.slice(0, 1000) }, token, socket);
}

module.exports = { Request, TOKEN, requestOf };
