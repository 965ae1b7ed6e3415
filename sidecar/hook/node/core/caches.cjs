// @ts-check
// Keeps a restored turn's old answers in the agent's caches from other conversations.
//
// A cache is a Map in which the turn has missed a key, made a call, and then stored plain data or a promise under that
// key. The entry is evicted when a first run of another conversation looks it up, unless its data has changed since.
// So a conversation's own Map loses nothing, and the other one sees what a restarted agent alone would have.
'use strict';

const { isDeepStrictEqual } = require('node:util');
const { HOOK, allFrames, guarded } = require('./patching.cjs');
const runs = require('./runs.cjs');

/** @typedef {{ token: string, rerun: boolean, calls: number, conversation: object }} Run */
/** @typedef {{ conversation: object, stored: unknown, isUnchanged(): boolean }} Entry */
/** @typedef {Map<unknown, unknown>} Table */

const REHEARSAL = 'e'.repeat(12); // see `attribution.REHEARSAL` in the sidecar's rules
const { get, has, set } = Map.prototype;
const { apply } = Reflect;

/** @type {Set<object>} The conversations that are being restored. Only then are all Maps watched. */
const restoring = new Set();
/** @type {WeakMap<Run, WeakMap<Table, Record<string, number>>>} By missed key, the run's number of calls until then. */
const misses = new WeakMap();
/** @type {WeakMap<Table, Record<string, Entry>>} */
const restored = new WeakMap();

/** @type {(table: Table, key: string) => void} */
function noteMiss(table, key) {
  const run = runs.current();
  const tables = run && misses.get(run);
  if (tables) tables.set(table, Object.assign(tables.get(table) ?? Object.create(null), { [key]: run.calls }));
}

/** @type {(table: Table, key: string, value: unknown) => void} */
function noteStore(table, key, value) {
  const run = runs.current();
  const callsBefore = run && misses.get(run)?.get(table)?.[key];
  if (typeof callsBefore !== 'number' || (callsBefore === run.calls && !(value instanceof Promise))) return;
  if (allFrames(3)[2]?.getFileName()?.startsWith(HOOK)) return;
  /** @type {Entry} */
  const entry = { conversation: run.conversation, stored: value, isUnchanged: () => false };
  const copy = (/** @type {unknown} */ data) => {
    const before = structuredClone(data);
    entry.isUnchanged = () => isDeepStrictEqual(data, before); // an instance of a class never equals its copy
  };
  try {
    if (value instanceof Promise) value.then(copy).catch(() => {});
    else copy(value);
  } catch {
    return; // it has functions, as a client does
  }
  if (!restored.has(table)) watchLookups(table);
  Object.assign(restored.get(table) ?? {}, { [key]: entry });
}

/** Evicts from one Map, also after the restoration. @param {Table} table */
function watchLookups(table) {
  const entries = Object.create(null);
  restored.set(table, entries);
  for (const name of /** @type {const} */ (['get', 'has'])) {
    const lookUp = (/** @type {unknown} */ key) => {
      const [entry, run] = [typeof key === 'string' && entries[key], runs.current()];
      const isAnothers = entry && run && !run.rerun && run.conversation !== entry.conversation;
      if (isAnothers && apply(get, table, [key]) === entry.stored && entry.isUnchanged()) {
        table.delete(key);
        delete entries[/** @type {string} */ (key)];
      }
      return Object.getPrototypeOf(table)[name].call(table, key);
    };
    Reflect.defineProperty(table, name, { value: lookUp, writable: true, configurable: true });
  }
}

const WATCHING = {
  /** @this {Table} @param {unknown} key */
  get(key) {
    const value = apply(get, this, [key]);
    if (value === undefined && typeof key === 'string') noteMiss(this, key);
    return value;
  },
  /** @this {Table} @param {unknown} key */
  has(key) {
    const isThere = apply(has, this, [key]);
    if (!isThere && typeof key === 'string') noteMiss(this, key);
    return isThere;
  },
  /** @this {Table} @param {unknown} key @param {unknown} value */
  set(key, value) {
    if (typeof key === 'string') noteStore(this, key, value);
    return apply(set, this, [key, value]);
  },
};

/** Watches Maps from a conversation's first restored turn until its next live one. @param {Run} run */
function onMessage(run) {
  const wasWatching = restoring.size > 0;
  if (run.token.startsWith(REHEARSAL)) {
    misses.set(run, misses.get(run) ?? new WeakMap());
    restoring.add(run.conversation);
  } else restoring.delete(run.conversation);
  const isWatching = restoring.size > 0;
  if (isWatching !== wasWatching) guarded('a cache', () => Object.assign(Map.prototype, isWatching ? WATCHING : { get, has, set }));
}

module.exports = { onMessage };
