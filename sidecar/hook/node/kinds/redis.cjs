// @ts-check
// Makes a Redis client's commands a step. `sidecar/recorder/proxy/kinds/redis.py` describes the frames.
//
// All tasks share a connection. Each run's commands take turns on it, so they keep their order and wait for no other run.
'use strict';

const { isUtf8 } = require('node:buffer');
const { createHash } = require('node:crypto');
const background = require('../core/background.cjs');
const { burstsOf } = require('../core/bursts.cjs');
const { drawsOf } = require('./draws.cjs');
const frames = require('../core/frames.cjs');
const fresh = require('./fresh.cjs');
const { noteLoads } = require('../core/own_writes.cjs');
const { guarded } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const { beforeUse, claim } = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');

/** @typedef {(string | Buffer)[]} Command */
/**
 * One command, pipeline or transaction. A command that fails has an error as its reply.
 * @typedef {object} Batch
 * @property {Command[]} commands
 * @property {() => any} pass Gives it to the client, and returns the client's result.
 * @property {() => Promise<any[]>} send Gives it to the client, and keeps the replies from the agent.
 * @property {(replies: any[]) => any} deliver Returns the client's result for these replies.
 */
/**
 * What differs between the libraries.
 * @typedef {object} Driver
 * @property {(commands: Command[]) => Promise<any[]>} ask Sends the sidecar's commands.
 * @property {() => string} peer
 * @property {Record<string, any>} classes Those of its errors and replies, by name.
 * @property {Function} ServerError
 * @property {boolean} [hasBuffers] Its parser gives the server's strings as Buffers.
 * @property {boolean} [hasStringNumbers] Its parser gives the server's numbers as strings.
 */

/** Each process sends these as it needs them, and they change no data. */
const OF_CONNECTION = new Set(
  `ASKING AUTH CLIENT CLUSTER COMMAND DISCARD ECHO HELLO INFO MODULE PING QUIT READONLY READWRITE RESET ROLE SELECT SENTINEL
   UNWATCH WATCH`.split(/\s+/),
);
const OF_CHANNELS = /^([PS]?(UN)?SUBSCRIBE|MONITOR)$/;
/** A replay would not change the connection as these do. Two of them have passwords. */
const NEVER_IN_STEP = /^(AUTH|HELLO|MONITOR|QUIT|RESET|SELECT|WATCH|[PS]?(UN)?SUBSCRIBE)$/;
const LOADING = /GET|RANGE|MEMBERS|VALS/;
const TAKING = /^(B?([LR]POP|RPOPLPUSH|LMOVE|[LZ]MPOP|ZPOPM(IN|AX))|XREAD(GROUP)?)$/;
const QUEUES_MAX = 4096;
/** A read with a longer reply is made again as a step, and so are the run's further ones of its name. */
const REPLY_BYTES_MAX = 16 << 10;
/** How many words of a read are kept with its reply. */
const NAMES_MAX = 10;

/** @type {Set<string>} The arguments with which this process's workers take jobs. */
const queues = new Set();

/** @param {Command} command */
const nameOf = (command) => String(command[0]).toUpperCase();
/** Returns a command's name with its key or channel. @param {Command} command */
const headOf = (command) => `${nameOf(command)} ${command[1]}`;
/** @param {Command} command */
const isFraming = (command) => /^(MULTI|EXEC)$/.test(nameOf(command));
/** Returns a probe for each key that some commands have as their first argument. @param {Command[]} commands @param {Command} probe */
const probesOf = (commands, probe) => [...new Map(commands.map(([, key]) => [Buffer.from(key).toString('latin1'), [...probe, key]])).values()];
/** @param {unknown} argument @param {string} end */
const endsWith = (argument, end) => typeof argument === 'string' && argument.endsWith(end);
/** @param {Buffer} bytes */
const textOf = (bytes) => (isUtf8(bytes) ? bytes.toString() : { bytes: bytes.toString('base64') });
/** @param {any} text */
const bytesOf = (text) => (typeof text === 'string' ? Buffer.from(text) : Buffer.from(text.bytes, 'base64'));

/**
 * Whether a command is one of BullMQ's that no task owns. A process declares its queues once. Whether a job has
 * finished is read live, because a replay would miss its event.
 * @param {Command} command
 */
function isBullsOwn(command) {
  if (/^HM?SET$/.test(nameOf(command))) return endsWith(command[1], ':meta') && command[2] === 'opts.maxLenEvents';
  const [, , count, first, second] = command;
  return nameOf(command).startsWith('EVAL') && count === '3' && endsWith(first, ':completed') && endsWith(second, ':failed');
}

/** @param {Command} command */
function isOfConnection(command) {
  const isLoading = nameOf(command) === 'SCRIPT' && /^(LOAD|EXISTS)$/i.test(String(command[1]));
  return OF_CONNECTION.has(nameOf(command)) || isLoading || isBullsOwn(command);
}

/**
 * Notes the queues that a worker takes jobs from. Returns false for BullMQ's listener, which takes none.
 * @param {Command[]} takes
 */
function noteWorker(takes) {
  if (takes.every((each) => nameOf(each) === 'XREAD' && endsWith(each.at(-2), ':events'))) return false;
  if (queues.size >= QUEUES_MAX) queues.clear();
  for (const each of takes.flatMap((command) => command.slice(1).map(String))) {
    if (!/^([\d.$>-]*|[A-Z]+)$/.test(each)) queues.add(each);
  }
  return true;
}

/**
 * Returns a reply as JSON.
 * @param {any} reply @param {Driver} driver
 * @returns {any}
 */
function written(reply, driver) {
  const all = (/** @type {Iterable<any>} */ items) => Array.from(items, (each) => written(each, driver));
  const pairs = (/** @type {Iterable<any>} */ items) => Array.from(items, all);
  if (Buffer.isBuffer(reply)) return driver.hasBuffers ? textOf(reply) : { buffer: textOf(reply) };
  if (typeof reply === 'string') {
    if (driver.hasStringNumbers && /^(0|-?[1-9]\d{0,14})$/.test(reply)) return Number(reply);
    return driver.hasBuffers ? { string: reply } : reply;
  }
  if (typeof reply === 'number') return Number.isSafeInteger(reply) && !driver.hasStringNumbers ? reply : { float: `${reply}` };
  if (typeof reply === 'bigint') return { int: `${reply}` };
  if (Object(reply) !== reply) return reply ?? null;
  if (Array.isArray(reply)) return all(reply);
  if (reply instanceof Error) return { error: reply.message, class: reply.constructor.name };
  if (reply instanceof String) return { verbatim: [/** @type {any} */ (reply).format, `${reply}`] };
  if (reply instanceof Set) return { set: all(reply) };
  if (reply instanceof Map) return { map: pairs(reply) };
  return { [Object.getPrototypeOf(reply) ? 'object' : 'bare']: Object.entries(reply).map(([name, each]) => [name, written(each, driver)]) };
}

/** Makes an error without its class's constructor, which may take other arguments. @param {Function} kind @param {string} message */
function errorOf(kind, message) {
  const error = Object.setPrototypeOf(new Error(message), kind.prototype);
  Error.captureStackTrace(error); // its first line has the class's name
  return error;
}

/**
 * Undoes `written`.
 * @param {any} data @param {Driver} driver
 * @returns {any}
 */
function read(data, driver) {
  if (typeof data === 'string' || data?.bytes) return driver.hasBuffers ? bytesOf(data) : data;
  if (typeof data === 'number') return driver.hasStringNumbers ? `${data}` : data;
  if (Object(data) !== data) return data;
  if (Array.isArray(data)) return data.map((each) => read(each, driver));
  if ('error' in data) return errorOf(driver.classes[data.class] ?? driver.ServerError, data.error);
  const [[kind, value]] = Object.entries(data);
  const object = () => Object.fromEntries(value.map((/** @type {any[]} */ [name, each]) => [name, read(each, driver)]));
  /** @type {Record<string, () => unknown>} */
  const readers = {
    buffer: () => bytesOf(value),
    string: () => value,
    float: () => Number(value),
    int: () => BigInt(value),
    verbatim: () => new driver.classes.VerbatimString(...value),
    set: () => new Set(read(value, driver)),
    map: () => new Map(read(value, driver)),
    object,
    bare: () => Object.setPrototypeOf(object(), null),
  };
  return readers[kind]();
}

/** One client's connection. */
class Connection {
  #server;
  #db;
  #driver;
  /** @type {Map<unknown, { last: Promise<unknown>, mayBlock: boolean }>} By run, while it has commands to finish. */
  #turns = new Map();
  /** @type {Map<unknown, unknown[]>} By run, between WATCH and EXEC: the commands and replies that were replayed. */
  #watched = new Map();
  /** The client sends a transaction's commands one by one, so they are no steps. */
  #isInMulti = false;

  /** @param {{ path?: string, host?: string, port?: number }} address @param {unknown} db @param {Driver} driver */
  constructor({ path, host, port }, db, driver) {
    this.#server = { path: path || undefined, host: proxy.bare(host || 'localhost'), port: Number(port ?? 6379) };
    this.#db = String(db ?? 0);
    this.#driver = driver;
    runs.polls.haveNoRun = true;
    this.isRecorded = Boolean(path) || proxy.records(this.#server);
    if (this.isRecorded && !path) claim(this.#target); // the system check also sees the client's own traffic
  }

  get #target() {
    return this.#server.path ?? proxy.authorityOf(this.#server);
  }

  /** Reports a use that is not recorded. Returns an error if the run must not make it. */
  report() {
    return beforeUse(this.#server, runs.current());
  }

  /**
   * Returns the client's result for a batch, live or from a recording.
   * @param {Batch} batch
   */
  carry(batch) {
    const run = runs.current();
    const inner = batch.commands.filter((each) => !isFraming(each));
    const isProgress = () => run && batch.commands.length === 1 && drawsOf(run)?.readNames.has(headOf(batch.commands[0]));
    const others = isProgress() ? [] : inner.filter((each) => !isOfConnection(each));
    const takes = others.filter((each) => TAKING.test(nameOf(each)));
    const isStep = others.some((each) => !OF_CHANNELS.test(nameOf(each))) && !inner.some((each) => NEVER_IN_STEP.test(nameOf(each)));
    // A recorded function is protected as a whole.
    if (!(run && isStep && this.isRecorded) || run.token.startsWith('fn')) {
      const isUse = !run && takes.length ? noteWorker(takes) : others.length > 0 || inner.length < batch.commands.length;
      for (const command of this.isRecorded ? others : []) if (LOADING.test(nameOf(command))) noteLoads(this.#target, command.slice(1));
      const refusal = isUse && !runs.isInProbe() ? this.report() : undefined; // as for a rate limiter in middleware
      return this.after(() => this.#pass(batch, refusal));
    }
    run.calls += 1;
    return background.withCurrentDoubt(() => {
      const known = background.tokenWhenKnown(run);
      return this.#inTurn(run, takes.length > 0, async () => {
        const token = await known;
        if (takes.length && token.endsWith('?')) return [this.#pass(batch, noteWorker(takes) ? this.report() : undefined)];
        const replies = this.#isInMulti ? undefined : await this.#record(run, token, batch).catch((error) => batch.commands.map(() => error));
        return [replies ? batch.deliver(replies) : this.#pass(batch, isProgress() ? undefined : this.report())];
      });
    });
  }

  /**
   * Returns the result of `action`, or a promise of it if the run's earlier commands have yet to be sent.
   * @param {() => any} action
   * @param {boolean} [interrupts] It does not wait for a command that may block.
   */
  after(action, interrupts = false) {
    const [run, turns] = [runs.current(), this.#turns.get(runs.current())];
    return turns && !(interrupts && turns.mayBlock) ? this.#inTurn(run, false, async () => [action()]) : action();
  }

  /** @param {unknown} run @param {boolean} mayBlock @param {() => Promise<[any]>} action The next turn does not wait for its result. */
  #inTurn(run, mayBlock, action) {
    const before = this.#turns.get(run);
    const done = (before?.last ?? Promise.resolve()).then(action);
    const end = () => this.#turns.get(run) === turns && this.#turns.delete(run);
    /** @type {{ last: Promise<unknown>, mayBlock: boolean }} */
    const turns = { last: done.then(end, end), mayBlock: mayBlock || Boolean(before?.mayBlock) };
    this.#turns.set(run, turns);
    return done.then(([result]) => result);
  }

  /** @param {Batch} batch @param {Error} [refusal] */
  #pass(batch, refusal) {
    if (refusal) return batch.deliver(batch.commands.map(() => refusal));
    this.#noteSent(batch.commands);
    return runs.using(null, batch.pass);
  }

  /** @param {Command[]} commands */
  #noteSent(commands) {
    for (const command of commands) {
      const [name, run] = [nameOf(command), runs.current()];
      if (/^(EXEC|DISCARD|RESET)$/.test(name)) this.#isInMulti = false;
      if (/^(EXEC|DISCARD|RESET|UNWATCH)$/.test(name) && !this.#isInMulti) this.#watched.clear();
      if (name === 'WATCH' && run) this.#watched.set(run, this.#watched.get(run) ?? []);
      if (name === 'SELECT') this.#db = String(command[1]);
      this.#isInMulti ||= name === 'MULTI';
    }
  }

  /** @param {any[]} replies */
  #outcomeOf(replies) {
    const failure = replies.find((each) => each instanceof Error && !(each instanceof this.#driver.ServerError));
    return failure ? { failed: [failure.constructor.name, failure.message] } : { replies: written(replies, this.#driver) };
  }

  /** @param {any} outcome */
  #repliesIn({ replies, failed }) {
    if (replies) return read(replies, this.#driver);
    throw errorOf(this.#driver.classes[failed[0]] ?? Error, failed[1]);
  }

  /**
   * Like `#step`, but a first run sends a read directly, once the sidecar has classified its command as read-only.
   * Every batch is counted, so that a re-run finds the same replies without knowing that.
   * @param {any} run @param {string} token @param {Batch} batch
   */
  async #record(run, token, batch) {
    const [draws, server] = [drawsOf(run), JSON.stringify([this.#server, this.#db])];
    const names = `${server} ${batch.commands.map(nameOf)}`;
    const request = JSON.stringify(batch.commands.map((command) => command.map((each) => textOf(Buffer.from(each)))));
    const [key, earlier] = draws.nextReply(`redis:${createHash('sha256').update(server + request).digest('hex').slice(0, 24)}`);
    const isPlain = !(token.endsWith('?') || this.#watched.has(run));
    if (isPlain && earlier) return this.#repliesIn(earlier);
    // Only a step matches although the re-run has another task id.
    const hasServerId = [...run.serverIds.values()].some((id) => request.includes(id.slice(0, 8)));
    if (isPlain && !hasServerId && draws.readNames.get(names)) {
      const live = await runs.using(null, batch.send);
      const outcome = { ...this.#outcomeOf(live), of: batch.commands.map((each) => each.slice(0, NAMES_MAX).map(String)) };
      const size = JSON.stringify(outcome).length;
      if (draws.readNames.set(names, size <= REPLY_BYTES_MAX).get(names)) {
        draws.noteReply(key, outcome, size);
        return live;
      }
    }
    // A re-run's miss must still reach the sidecar.
    return this.#step(run, token, batch, () => run.rerun || draws.readNames.has(names) || draws.readNames.set(names, true));
  }

  /**
   * Returns the replies of a step, or undefined if it is to be sent unrecorded.
   * @param {any} run @param {string} token @param {Batch} batch @param {() => unknown} onRead
   * @returns {Promise<any[] | undefined>}
   */
  async #step(run, token, { commands, send }, onRead) {
    const count = (/** @type {string} */ name) => commands.filter((each) => nameOf(each) === name).length;
    if (count('MULTI') !== count('EXEC')) return undefined;
    const [driver, watched] = [this.#driver, this.#watched.get(run)];
    const asBytes = commands.map((command) => command.map((each) => Buffer.from(each)));
    const given = asBytes.flatMap((each) => each.slice(1));
    const request = {
      server: this.#target,
      peer: driver.peer(),
      db: this.#db,
      commands: asBytes.map((each) => each.map(textOf)),
      fresh: guarded('a Redis command', () => fresh.header(run, '', Buffer.from(given.join('\n')))) || '',
      ...(queues.size && given.some((each) => queues.has(`${each}`)) && { queue: true }),
      watched,
      token,
    };
    const [bursts, target] = [burstsOf(run), `${request.server}/${request.db}`];
    const go = !(watched || request.queue || token.endsWith('?')) && bursts.permit(target);
    const inner = go ? commands.filter((each) => !isFraming(each)) : [];
    const mark = go && inner.every((each) => each.length > 1 && go.names.includes(nameOf(each))) && bursts.begin(target, request);
    if (mark) {
      this.#noteSent(commands);
      return this.#sendInBurst(bursts, mark, send, go.probe ? probesOf(inner, go.probe) : []);
    }
    Object.assign(request, bursts.ask());
    const sidecar = await frames.take('/.dhp/redis');
    let isOver = false;
    try {
      sidecar.send('c', request);
      for (let live; ;) {
        const [kind, value] = await sidecar.next();
        isOver = ['p', 'm', 'a', 'd'].includes(kind);
        if (kind === 'x') {
          const ask = () => driver.ask(value.map((/** @type {any[]} */ each) => each.map((part) => (part.bytes ? bytesOf(part) : part))));
          sidecar.send('r', this.#isInMulti ? {} : this.#outcomeOf(await runs.using(null, ask)));
        } else if (kind === 'g') {
          bursts.noteGo(target, request, value);
          if (value === true) onRead();
          else drawsOf(run).forgetReplies();
          sidecar.send('r', this.#outcomeOf((live = await runs.using(null, send))));
        } else if (kind === 'p' || kind === 'm') {
          if (kind === 'm') drawsOf(run).readNames.set(headOf(commands[0]), true);
          return undefined;
        } else if (live || kind === 'a' || kind === 'd') { // a step that was sent keeps its replies if the sidecar is gone
          if (kind === 'a') sidecar.send('k');
          if (kind === 'a' && value.replies) watched?.push([request.commands, value.replies]);
          this.#noteSent(commands);
          return live ?? this.#repliesIn(value);
        } else {
          throw frames.refused(value);
        }
      }
    } finally {
      if (isOver) sidecar.release();
      else sidecar.close();
    }
  }

  /**
   * Returns the replies to a write of a burst.
   * @param {ReturnType<typeof burstsOf>} bursts @param {any} mark @param {Batch['send']} send @param {Command[]} probes
   */
  async #sendInBurst(bursts, mark, send, probes) {
    let [report, hasFailed] = [/** @type {object} */ ({ interrupted: true }), true];
    try {
      const live = await runs.using(null, send);
      [report, hasFailed] = [this.#outcomeOf(live), live.some((/** @type {unknown} */ each) => each instanceof Error)];
      if (probes.length && 'replies' in report && !this.#isInMulti) {
        bursts.noteReply(mark, report);
        const states = await runs.using(null, () => this.#driver.ask(probes));
        report = { ...report, states: this.#outcomeOf(states).replies };
      }
      return live;
    } finally {
      bursts.end(mark, report, hasFailed);
    }
  }
}

module.exports = { Connection, isOfConnection };
