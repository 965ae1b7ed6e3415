// @ts-check
// Records one connection to SQLite, for any driver that blocks. An outcome has the driver's own value.
'use strict';

const { statSync } = require('node:fs');
const { isMainThread } = require('node:worker_threads');
const background = require('../core/background.cjs');
const { blocking } = require('./channels.cjs');
const { isInTemporaryDirectory } = require('./commands.cjs');
const { ROWS_BYTES_MAX, parse } = require('./databases.cjs');
const frames = require('../core/frames.cjs');
const { reporterOf } = require('../core/own_writes.cjs');
const { HOOK } = require('../core/patching.cjs');
const presence = require('../core/presence.cjs');
const proxy = require('../core/proxy.cjs');
const reports = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');
const { Link } = require('./transactions.cjs');

/**
 * A driver's own connection, past the hook's patches.
 * @typedef {object} Native
 * @property {() => boolean} isOpen Whether it is in a transaction.
 * @property {(text: string) => unknown} exec
 * @property {(text: string) => any[]} all
 */
/**
 * One of the agent's calls.
 * @typedef {object} Call
 * @property {string} text
 * @property {() => any} act Makes it.
 * @property {unknown} [form] Tells it from calls that give the same rows in another form.
 * @property {unknown[]} [parameters]
 * @property {boolean} [isOpaque] It cannot be recorded.
 * @property {(value: any) => unknown} [kept] Returns its value without what differs each time.
 * @property {(value: any) => Iterator<unknown>} [rowsIn] Returns the rows in its value, if that is an iterator.
 * @property {(rows: Iterator<unknown>, own?: any) => unknown} [iteratorOf] Returns the driver's iterator.
 */
/** @typedef {{ result?: any, raised?: any, size?: number, live?: () => any }} Outcome */

const WRITES = ['write', 'script', 'stream in'];
const MAY_WRITE = /\b(insert|update|delete|replace(?!\s*\())\b/i;
const SETS_KEY = /^\s*pragma\s+(\w+\.)?\w*key\s*[=(]/i;
const MAKES_SCHEMA = /^(create|alter table \S+ add) /i;
const HAS_ROWS = /^(SELECT|PRAGMA (database_list|main\.\w+)$)/;
const WRITES_NOTHING = /^\s*(select\b|(begin|commit|rollback|pragma (\w+\.)?\w+_(x?info|list))\b[^;]*;?\s*$)/i;
const NOT_WRITTEN = /database is locked|readonly database/;
/** Whether this is a worker thread or a child outside `cluster`. It gets no messages, but may do a task's work. */
const IS_HELPER = !isMainThread || (process.send && !Reflect.get(require('node:cluster'), 'isWorker'));

/**
 * Returns a value as JSON. A list is always tagged, by its first item.
 * @param {any} value
 * @param {{ size: number }} total Once this is too large, the result is not whole.
 * @returns {unknown}
 */
function written(value, total = { size: -Infinity }) {
  total.size += 8 + (typeof value === 'string' ? value.length : ((value?.byteLength ?? 0) * 4) / 3);
  if (total.size > ROWS_BYTES_MAX) return null;
  if (Object.is(value, -0)) return ['number', '-0'];
  if (value === null || typeof value === 'string' || Number.isFinite(value)) return value;
  if (typeof value !== 'object') return [typeof value, String(value)];
  if (Array.isArray(value)) return ['list', value.map((each) => written(each, total))];
  if (value instanceof ArrayBuffer) return ['ArrayBuffer', Buffer.from(value).toString('base64')];
  if (ArrayBuffer.isView(value)) {
    const bytes = Buffer.from(value.buffer, value.byteOffset, value.byteLength);
    return [Buffer.isBuffer(value) ? 'Buffer' : 'Uint8Array', bytes.toString('base64')];
  }
  const members = Object.fromEntries(Object.entries(value).map(([name, each]) => [name, written(each, total)]));
  return Object.getPrototypeOf(value) ? members : ['bare', members];
}

/** @type {(text: string) => Uint8Array} Leaves Node's pool, since libsql's client uses the whole `buffer`. */
const bytesOf = (text) => new Uint8Array(Buffer.from(text, 'base64'));

/** @type {Record<string, (data: any) => unknown>} */
const READERS = {
  undefined: () => undefined,
  number: Number,
  bigint: BigInt,
  list: (items) => items.map(read),
  bare: (members) => Object.setPrototypeOf(read(members), null),
  Uint8Array: bytesOf,
  ArrayBuffer: (text) => bytesOf(text).buffer,
  Buffer: (text) => Buffer.from(bytesOf(text).buffer),
};

/**
 * Undoes `written`.
 * @param {any} data
 * @returns {any}
 */
function read(data) {
  if (Array.isArray(data)) return READERS[data[0]](data[1]);
  if (Object(data) !== data) return data;
  return Object.fromEntries(Object.entries(data).map(([name, each]) => [name, read(each)]));
}

/**
 * Returns the parameters that a statement can use. An object with named ones may have any other members too.
 * @param {Call} call
 */
function parametersOf({ text, parameters = [] }) {
  /** @type {(value: unknown) => boolean} */
  const isScalar = (value) => Object(value) !== value || ArrayBuffer.isView(value) || value instanceof ArrayBuffer;
  return parameters.flat().map((/** @type {any} */ each) => {
    if (isScalar(each)) return written(each);
    const names = Object.getOwnPropertyNames(each).filter((name) => text.includes(name) || /^\d+$/.test(name));
    return Object.fromEntries(names.sort().map((name) => [name, isScalar(each[name]) && written(each[name])]));
  });
}

/**
 * Throws an error. If it is the driver's, its stack leads to the caller, and not only through the hook.
 * @param {any} error
 */
function rethrow(error) {
  const files = String(error?.stack).match(/^ +at .*\/.*/gm);
  if (files?.every((each) => each.includes(HOOK))) Error.captureStackTrace(error, rethrow);
  throw error;
}

/**
 * Yields the rows that were read ahead, and then what `rest` returns or throws.
 * @param {unknown[]} rows
 * @param {() => any} rest
 */
function* rowsThen(rows, rest) {
  yield* rows;
  yield* rest() ?? [];
}

/**
 * Makes a call, and returns its outcome. An iterator's rows are read ahead, and those of a write to their end.
 * @param {Call} call
 * @returns {Outcome}
 */
function outcomeOf({ text, act, kept = (value) => value, rowsIn, iteratorOf }) {
  const [total, rows, data] = [{ size: 0 }, /** @type {unknown[]} */ ([]), /** @type {unknown[]} */ ([])];
  /** @type {Iterator<unknown> | undefined} */
  let source;
  try {
    const value = act();
    if (!(rowsIn && iteratorOf)) {
      return { result: written(kept(value), total), size: total.size, live: () => value };
    }
    source = rowsIn(value);
    for (let step; !(step = source.next()).done; ) {
      rows.push(step.value);
      data.push(written(step.value, total));
      if (total.size > ROWS_BYTES_MAX && !MAY_WRITE.test(text)) {
        const next = source.next.bind(source);
        const rest = { [Symbol.iterator]: () => ({ next }) };
        return { result: null, size: total.size, live: () => iteratorOf(rowsThen(rows, () => rest), value) };
      }
    }
    return { result: data, size: total.size, live: () => iteratorOf(rowsThen(rows, () => [])) };
  } catch (error) {
    const raised = { error: frames.written(error), ...(source && { rows: data }) };
    const live = () => (source ? iteratorOf?.(rowsThen(rows, () => rethrow(error))) : rethrow(error));
    return { raised, size: total.size, live };
  }
}

/** The driver of a `Link`. It has no link if its database ends with its process or its run. */
class Connection {
  /** @type {string[]} The agent's own functions and tables. A query that uses one is not recorded. */
  impure = [];
  /** @type {unknown} The run that has found the file empty, and so counts as having made it. */
  maker;
  /** Whether none of its statements can be recorded. */
  isOpaque = false;
  isClosed = false;
  /** Whether one of the hook's own statements is running. */
  isOwn = false;
  /** @type {Link | null | undefined} */
  #link;
  /** @type {string | undefined} */
  #temporaryRoot;
  /** Whether a statement is running, so that another comes from one of the agent's functions. */
  #isBusy = false;
  /** Whether it has dropped the pages that it had cached before its first run. */
  #hasDroppedCache = false;

  /**
   * @param {string} name The driver's, as `presence` would report it.
   * @param {Native} native
   */
  constructor(name, native) {
    this.name = name;
    this.native = native;
  }

  get isOpen() {
    return !this.isClosed && this.native.isOpen();
  }

  /**
   * Runs one of the hook's own statements, and returns its rows.
   * @param {string} text
   * @returns {any[][]}
   */
  query(text) {
    this.isOwn = true;
    try {
      if (HAS_ROWS.test(text)) return this.native.all(text).map(Object.values);
      this.native.exec(text);
      return [];
    } finally {
      this.isOwn = false;
    }
  }

  /** @param {string} text */
  send(text) {
    return outcomeOf({ text, act: () => void this.query(text) });
  }

  /** Returns how many rows the connection has changed, or NaN, which differs from any count. */
  changes() {
    try {
      return Number(this.query('SELECT total_changes()')[0][0]);
    } catch {
      return NaN;
    }
  }

  /**
   * Raises the file's change counter, and returns whether it could. Python's `count_commit` explains how.
   * @param {string[]} tables Those that were written, if they may all be temporary or in attached files.
   */
  countCommit(tables) {
    const isScript = !this.isOpen;
    try {
      if (this.query('PRAGMA main.journal_mode')[0][0] !== 'wal') return true;
      if (tables.length && !this.query("SELECT 1 FROM sqlite_temp_master WHERE type = 'trigger'").length) {
        const names = this.query('SELECT lower(name) FROM main.sqlite_master').join().split(/[^\w$]/);
        if (!tables.some((each) => names.includes(each))) return true;
      }
      if (isScript) this.query('BEGIN IMMEDIATE');
      this.query(`PRAGMA main.user_version = ${this.query('PRAGMA main.user_version')[0][0]}`);
      if (isScript) this.query('COMMIT');
      return true;
    } catch (error) {
      if (!(isScript || this.isOpen)) throw error; // it has rolled the agent's writes back
      if (isScript && this.isOpen) this.send('ROLLBACK');
      return !isScript && NOT_WRITTEN.test(String(error));
    }
  }

  /**
   * A test's copy of a file may lack the tables that its task has made, and a driver compiles a statement at once.
   * @param {{ shown: string }} statement
   * @param {{ text: string }} operation
   */
  noteReplayed({ shown }, { text }) {
    const parts = shown.replace(/\bbegin\b.*?; end\b/gi, '').split('; '); // without the bodies of triggers
    if (proxy.OFFLINE && parts.every((each) => MAKES_SCHEMA.test(each))) this.send(text);
  }

  /** Returns the link, or null. SQLite knows the file's real path, whatever name or URI the agent has given. */
  #linkNow() {
    if (this.#link !== undefined) return this.#link;
    try {
      const file = this.query('PRAGMA database_list')[0][2];
      this.#temporaryRoot = file && reports.temporaryRoot(file);
      if (!file || this.#temporaryRoot) return (this.#link = null);
      if (!statSync(file).size) this.maker = runs.current() ?? undefined;
      reports.claim(`sql:${file}`);
      return (this.#link = new Link(`sql:${file}`, this));
    } catch {
      presence.noteDriver(this.name);
      return (this.#link = null);
    }
  }

  /**
   * Returns `act`'s statement. Throws its error, or the one that an earlier run has got here.
   * @param {string} text
   * @param {() => any} act
   */
  prepare(text, act) {
    const [link, run] = [this.isClosed || this.#isBusy ? null : this.#linkNow(), runs.current()];
    if (!(link && run) || this.isOpaque || runs.isInTaskStore()) return act();
    let statement;
    const send = () => outcomeOf({ text, act: () => void (statement = act()) });
    this.#valueOf({ text, act }, blocking(link.prepare({ text, run, token: background.tokenOf(run), send })));
    return statement;
  }

  /**
   * Makes or replays a call, and returns what the agent gets.
   * @param {Call} call
   * @returns {any}
   */
  execute(call) {
    if (runs.isInTaskStore()) return runs.using(null, () => this.execute(call));
    if (!runs.current()) call = this.#reportingWrites(call);
    const [{ text, act }, run] = [call, runs.current()];
    const link = this.isClosed ? null : this.#linkNow();
    this.isOpaque ||= SETS_KEY.test(text); // the rows of an encrypted file must not be stored in clear
    if (this.#isBusy || (!link && /\battach\b/i.test(text))) presence.noteDriver(this.name);
    const root = this.#temporaryRoot;
    if (root) reports.report(run, 'wrote', root, [isInTemporaryDirectory(root) ? 'temporary' : 'scratch']);
    if (!link || this.#isBusy) return act();
    if (!run) this.#noteWithoutRun(link.target, text);
    if (!(run || link.concerns(text))) return act();
    // In WAL mode a connection raises the change counter only once for each time that it reads the first page.
    if (run && !this.#hasDroppedCache) this.#hasDroppedCache = Boolean(this.send('PRAGMA shrink_memory'));
    const operation = {
      text, run, token: run && background.tokenOf(run), values: parametersOf(call), form: call.form,
      isOpaque: this.isOpaque || call.isOpaque, send: () => outcomeOf(call), pass: () => passed(act),
    };
    let outcome;
    this.#isBusy = true;
    try {
      outcome = blocking(link.execute(operation));
    } finally {
      this.#isBusy = false;
    }
    return this.#valueOf(call, outcome);
  }

  /**
   * Returns a call that also reports its tables if it changes a row.
   * @param {Call} call
   * @returns {Call}
   */
  #reportingWrites(call) {
    const target = !(this.isClosed || this.#isBusy) && this.#linkNow()?.target;
    const report = target && reporterOf(target, call.text, call.parameters);
    if (!report) return call;
    const act = () => {
      const before = this.changes();
      try {
        return call.act();
      } finally { // an iterator's statement has yet to run
        if (call.rowsIn || this.changes() !== before) report();
      }
    };
    return { ...call, act };
  }

  /**
   * Closes the connection, which rolls its transaction back.
   * @param {() => any} act
   */
  close(act) {
    const close = () => {
      const value = act();
      this.isClosed = true;
      return value;
    };
    return this.#link && this.isOpen ? this.execute({ text: 'ROLLBACK', act: close }) : close();
  }

  /**
   * Reports a write that may be the work of any run.
   * @param {string} target
   * @param {string} text
   */
  #noteWithoutRun(target, text) {
    const isHelper = IS_HELPER && !runs.hasServed();
    if (!(isHelper || reports.answersOf(null)) || WRITES_NOTHING.test(text)) return;
    let kind = 'write';
    try {
      ({ kind } = blocking(parse(text, target)));
    } catch {
      // the database must work without the sidecar
    }
    if (!WRITES.includes(kind)) return;
    if (isHelper) proxy.report('unrecorded', { address: target }, '');
    else reports.beforeUse(/** @type {any} */ ({ path: target }), null);
  }

  /**
   * @param {Call} call
   * @param {Outcome} outcome An operator's stand-in has no members.
   */
  #valueOf({ iteratorOf }, { live, result, raised }) {
    if (live) return live();
    const fail = () => raised && rethrow(this.#errorOf(raised.error));
    const rows = raised ? raised.rows : (result ?? []);
    if (iteratorOf && rows) return iteratorOf(rowsThen(rows.map(read), fail));
    return raised ? fail() : read(result);
  }

  /** @param {unknown} data From `frames.written`. */
  #errorOf(data) {
    const error = frames.read(data);
    try {
      if (String(error?.code).startsWith('SQLITE_')) this.query('SELECT');
    } catch (sample) { // only an error of the driver's shows its class
      Object.setPrototypeOf(error, Object.getPrototypeOf(sample));
    }
    return error;
  }
}

/**
 * Makes a call whose outcome is not kept.
 * @param {() => unknown} act
 * @returns {Outcome}
 */
function passed(act) {
  const value = act();
  return { live: () => value };
}

module.exports = { Connection };
