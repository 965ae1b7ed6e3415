// The sidecar's proxy: its address, the hosts that it records, and the hook's requests to it.
'use strict';

const { closeSync, openSync, writeSync } = require('node:fs');
const { Socket } = require('node:net');

const { connect } = Socket.prototype; // before it is patched
const URL_TEXT = process.env.DHP_PROXY;
const url = new URL(URL_TEXT);
const HOST = url.hostname;
const PORT = Number(url.port || 80);
const AUTHORIZATION = `Basic ${Buffer.from(`${url.username}:${url.password}`).toString('base64')}`;
/** No call may leave, not even one that the proxy cannot carry. */
const OFFLINE = Boolean(process.env.DHP_PROXY_OFFLINE);
/** Names the tool command that this process is part of, if any. */
const COMMAND = process.env.DHP_HOOK_COMMAND;
const NOTES_MAX = 100;
const ADDRESS_BYTES_MAX = 100;
/** Longer than the sidecar waits for its store. A dead sidecar closes the connection. */
const TIMEOUT_MS = 660_000;

const bare = (host) =>
  String(host)
    .toLowerCase()
    .replace(/^\[|\]$|\.$/g, '');
const authorityOf = ({ host, port }) => `${host.includes(':') ? `[${host}]` : host}:${port}`;

/** Returns the host and the port, if any, of HOST[:PORT]. */
function splitAuthority(text) {
  const found = /^(\[.*\]|[^:]*):(\d+)$/.exec(text);
  return found ? { host: bare(found[1]), port: Number(found[2]) } : { host: bare(text) };
}

const listed = (name) =>
  (process.env[name] || '')
    .split(/\s*,\s*/)
    .filter(Boolean)
    .map(splitAuthority);
const EXCEPTED = listed('DHP_PROXY_EXCEPT');

const covers = (items, { host, port }) =>
  items.some(
    (each) =>
      (each.host[0] === '*' ? host.endsWith(each.host.slice(1)) : host === each.host) && (each.port ?? port) === port,
  );

/** Whether a server is the proxy itself. */
const isAt = ({ host, port }) => port === PORT && (host === HOST || host === 'localhost');

/** Whether calls to a server are to go through the proxy. */
const records = (server) => !covers(EXCEPTED, server) && !isAt(server);

/** Sends a request on a new connection, and returns that. */
function send(line, headers, body = '') {
  const all = Object.entries({ Host: `${HOST}:${PORT}`, ...headers, 'Proxy-Authorization': AUTHORIZATION });
  const socket = connect.call(new Socket({ allowHalfOpen: true, noDelay: true }), { host: HOST, port: PORT });
  socket.write([line, ...all.map(([name, value]) => `${name}: ${value}`), '', body].join('\r\n'));
  return socket;
}

/** Returns the body of the proxy's answer to a request for one of its own paths. */
function ask(path, token, body) {
  return new Promise((resolve, reject) => {
    const headers = {
      ...(token && { 'DHP-Run': token }),
      ...(body && { 'Content-Length': Buffer.byteLength(body) }),
    };
    const socket = send(`${body ? 'POST' : 'GET'} ${path} HTTP/1.0`, headers, body);
    let answer = '';
    socket.setEncoding('utf8').setTimeout(TIMEOUT_MS, () => socket.destroy(new Error('timeout')));
    socket.on('error', reject).on('data', (chunk) => (answer += chunk));
    socket.on('end', () => {
      socket.destroy();
      if (/^\S+ 2/.test(answer)) resolve(answer.slice(answer.indexOf('\r\n\r\n') + 4));
      else reject(new Error(`the proxy answered '${answer.slice(9, 12)}'`));
    });
  });
}

let thread;

/** Starts the thread for `callNow`. It gets none of the program's options, and keeps no process alive. */
function startThread() {
  const { MessageChannel, Worker, receiveMessageOnPort } = require('node:worker_threads');
  const [{ port1, port2 }, signal] = [new MessageChannel(), new Int32Array(new SharedArrayBuffer(4))];
  const script = `
    const { port, signal } = require('node:worker_threads').workerData;
    port.on('message', async ([file, name, ...args]) => {
      port.postMessage(await require(file)[name](...args).catch(() => undefined));
      Atomics.store(signal, 0, 1);
      Atomics.notify(signal, 0);
    });`;
  const workerData = { port: port2, signal };
  const options = { eval: true, env: { DHP_PROXY: URL_TEXT }, execArgv: [], workerData, transferList: [port2] };
  const worker = new Worker(script, options).on('error', () => {});
  worker.unref();
  return { worker, port: port1, signal, receive: () => receiveMessageOnPort(port1)?.message };
}

/**
 * For code that cannot wait for a promise: has another thread call an async function, given as its file,
 * its name and its arguments. Returns undefined if that fails.
 */
function callNow(...args) {
  const { worker, port, signal, receive } = (thread ??= startThread());
  Atomics.store(signal, 0, 0);
  port.postMessage(args);
  while (Atomics.wait(signal, 0, 0, TIMEOUT_MS + 30_000) !== 'timed-out') {
    if (Atomics.load(signal, 0)) return receive(); // or else the notice was for the previous answer
  }
  thread = undefined; // its answer would be taken for the next one
  worker.terminate();
  return undefined;
}

/** Like `ask`, but it blocks. */
const askNow = (...args) => callNow(__filename, 'ask', ...args);

/** With `isStrict` (`--attach` or `--unrecorded review`), an unrecorded use fails if its report gets no answer. */
const reports = { isStrict: Boolean(process.env.DHP_PROXY_STRICT) };

/** Like `askNow`, for something that a run is about to do. Returns the answer, with an `error` if the run must not. */
function report(path, members, token) {
  const text = askNow(`/.dhp/${path}?${new URLSearchParams(members)}`, token);
  const isNeeded = reports.isStrict && ['local', 'unrecorded'].includes(path);
  const unanswered = isNeeded ? { refused: 'it cannot be journalled' } : undefined;
  const answer = text === undefined ? unanswered : JSON.parse(text || '{}');
  if (!answer?.refused) return answer;
  const message = `dhp-sidecar refused the use of ${Object.values(members)[0]}: ${answer.refused}`;
  return { error: Object.assign(new Error(message), { code: 'EPERM' }) };
}

let channel;

/** Connects at once. A path that is too long for an address is reached through its open directory. */
function connectTo(path) {
  const [socket, at] = [new Socket().on('error', () => {}), path.lastIndexOf('/')];
  if (Buffer.byteLength(path) <= ADDRESS_BYTES_MAX) return connect.call(socket, { path });
  try {
    const directory = openSync(path.slice(0, at));
    connect.call(socket, { path: `/proc/self/fd/${directory}${path.slice(at)}` });
    closeSync(directory);
    return socket;
  } catch {
    return socket.destroy();
  }
}

/**
 * Returns a function that writes a line without waiting, and returns whether the sidecar has all of it; see
 * `sidecar/recorder/proxy/channel.py`. A line that is cut off does not spoil the next.
 */
function openChannel(path) {
  if (!channel || channel.socket.destroyed) channel = connectChannel(path);
  return channel.append;
}

/** Returns a new connection to the channel, with such a function. */
function connectChannel(path) {
  const socket = connectTo(path).unref();
  const append = (line) => {
    try {
      return writeSync(socket._handle.fd, `\n${line}\n`) === Buffer.byteLength(line) + 2;
    } catch (error) {
      if (error.code !== 'EAGAIN') socket.destroy();
      return false;
    }
  };
  return { socket, append };
}

const noted = new Set();

/**
 * Has the sidecar log a line. The program's own output may be a tool's result, so the hook never writes there.
 * With `error`, the line is about a failure of the hook: it gets the stack, and `doctor` reports it.
 */
function note(text, error) {
  if (noted.has(text) || noted.size >= NOTES_MAX) return;
  noted.add(text);
  const trace = error === undefined ? '' : framesOf(error).join(' < ').slice(0, 2000) || 'none';
  ask(`/.dhp/note?${new URLSearchParams({ text: text.slice(0, 500), ...(trace && { trace }) })}`).catch(() => {});
}

function framesOf(error) {
  try {
    return error.stack.match(/(?<=^ +at ).*/gm) ?? [];
  } catch {
    return []; // the program formats stacks in its own way
  }
}

/** Returns the head of an answer, and leaves the rest in the socket. */
function headOn(socket) {
  return new Promise((resolve, reject) => {
    let head = '';
    const ended = () => reject(Object.assign(new Error('it closed the connection'), { code: 'ECONNRESET' }));
    const read = () => {
      for (let chunk; (chunk = socket.read());) head += chunk.toString('latin1');
      const end = head.indexOf('\r\n\r\n') + 4;
      if (end < 4) return;
      socket.off('readable', read).off('end', ended).off('close', ended);
      if (end < head.length) socket.unshift(Buffer.from(head.slice(end), 'latin1'));
      resolve(head.slice(0, end));
    };
    socket.on('error', reject).on('readable', read).on('end', ended).on('close', ended);
  });
}

/**
 * Asks the proxy to connect to a server in a client's place. Returns the status, 200, 421 or 502, and with 200 the
 * connection and any certificate. `trust` is from trust.cjs, `server.via` is the user's proxy, and `onSocket` gets each
 * connection that is opened.
 */
async function open(server, trust, run, onSocket) {
  const { via, a2a, http2, addresses } = server;
  const settings = { tls: trust?.settings, proxy: via, run: run?.token, a2a, http2, addresses };
  const headers = {
    Host: authorityOf(server),
    'DHP-Connect': Buffer.from(JSON.stringify(settings)).toString('base64url'),
  };
  try {
    for (let cas = trust?.text; ; cas = undefined) {
      const socket = send(`CONNECT ${headers.Host} HTTP/1.1`, headers);
      onSocket(socket);
      const head = await headOn(socket);
      const status = Number(head.slice(9, 12));
      const certificate = /^dhp-certificate: (\S+)/im.exec(head)?.[1];
      if (status === 200 && /^dhp-connected: 1\r$/im.test(head)) return { status, socket, certificate };
      socket.destroy();
      if (status === 421 || status === 502) return { status };
      if (status !== 428 || !cas) throw new Error(`it answered ${status}`);
      await ask('/.dhp/cas', undefined, cas);
    }
  } catch (error) {
    const text = `cannot connect to ${headers.Host} through dhp-sidecar's proxy: ${error.message}`;
    throw Object.assign(new Error(text), { code: error.code ?? 'ECONNREFUSED' });
  }
}

module.exports = {
  URL_TEXT,
  OFFLINE,
  reports,
  COMMAND,
  bare,
  authorityOf,
  splitAuthority,
  isAt,
  records,
  send,
  headOn,
  ask,
  askNow,
  callNow,
  report,
  openChannel,
  connectChannel,
  note,
  open,
};
