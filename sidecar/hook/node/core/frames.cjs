// A connection to the sidecar for a step that happens in this process. A frame is a line: a letter, and a JSON value.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const proxy = require('./proxy.cjs');
const runs = require('./runs.cjs');

/** How often a step tries to reach a sidecar that is being restarted, and the pause in between. */
const [TRIES_MAX, PAUSE_MS] = [300, 100];
const DEPTH_MAX = 6;
const ERROR = '$error';
const IDLE_MAX = 4;

/** By path, the connections that wait for their next request. They keep no process alive. */
const idle = new Map();

/** Returns the error of a step that was not carried out. `code` is one of the proxy's refusals. */
const refused = ({ code = 'sidecar_unavailable', message = 'dhp-sidecar does not answer' } = {}) =>
  Object.assign(new Error(message), { code });

class Frames {
  #lines;
  #path;

  constructor(socket, path) {
    [this.socket, this.#path] = [socket, path];
    this.#lines = lines(socket);
  }

  /** @param {string} kind @param {unknown} value */
  send(kind, value = null) {
    this.socket.write(`${kind}${JSON.stringify(value)}\n`);
  }

  /** Returns the next line, or undefined if the sidecar is gone. */
  async line() {
    return (await this.#lines.next().catch(() => ({}))).value;
  }

  /** Returns the next frame as its letter and its value, or [] if the sidecar is gone. */
  async next() {
    const line = await this.line();
    return line ? [line[0], JSON.parse(line.slice(1))] : [];
  }

  close() {
    this.socket.end(() => this.socket.destroy());
  }

  /** Keeps it for `take`, or closes it. */
  release() {
    const others = idle.get(this.#path) ?? [];
    if (others.length >= IDLE_MAX || !this.socket.writable) return this.close();
    idle.set(this.#path, [...others, this]);
    return this.socket.unref();
  }
}

async function* lines(socket) {
  let rest = '';
  for await (const chunk of socket.setEncoding('utf8')) {
    const [first, ...others] = chunk.split('\n');
    rest += first;
    for (const each of others) {
      yield rest;
      rest = each;
    }
  }
}

/** Connects to one of the proxy's own paths for a run's token. */
async function open(path, token) {
  for (let tries = 1; ; tries += 1) {
    const socket = proxy.send(`GET ${path} HTTP/1.1`, { 'DHP-Run': token });
    const head = await proxy.headOn(socket).catch(() => '');
    if (/^\S+ 200/.test(head)) return new Frames(socket, path);
    socket.destroy();
    if (head || tries === TRIES_MAX) throw refused();
    await runs.using(null, () => sleep(PAUSE_MS));
  }
}

/** Whether `take` would need no new connection. */
const hasIdle = (path) => Boolean(idle.get(path)?.at(-1)?.socket.readable);

/** Returns a connection that has been released, or a new one. Each request on it names its own run. */
async function take(path) {
  let frames;
  while ((frames = idle.get(path)?.pop()) && !frames.socket.readable) frames.close();
  frames ??= await runs.using(null, () => open(path, ''));
  frames.socket.ref();
  return frames;
}

/** Returns a result or an error as JSON. An error keeps its own members, as far as they are data. */
function written(value, depth = DEPTH_MAX) {
  if (Object(value) !== value) return value;
  if (!depth || typeof value === 'function' || ArrayBuffer.isView(value)) return undefined;
  if (Array.isArray(value)) return value.map((each) => written(each, depth - 1));
  const members = Object.fromEntries(Object.entries(value).map(([name, each]) => [name, written(each, depth - 1)]));
  return value instanceof Error ? { [ERROR]: [value.name, value.message], ...members } : members;
}

/** Undoes `written`. */
function read(data) {
  if (Object(data) !== data) return data;
  if (Array.isArray(data)) return data.map(read);
  const { [ERROR]: error, ...rest } = data;
  const members = Object.fromEntries(Object.entries(rest).map(([name, each]) => [name, read(each)]));
  if (!error) return members;
  const Kind = [TypeError, RangeError].find((each) => each.name === error[0]) ?? Error;
  return Object.assign(new Kind(error[1]), members);
}

module.exports = { refused, open, hasIdle, take, written, read };
