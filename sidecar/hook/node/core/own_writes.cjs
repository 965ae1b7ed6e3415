// @ts-check
// Reports the tables that start-up code and background loops change, and what start-up code loads.
'use strict';

const { existsSync } = require('node:fs');
const { inspect } = require('node:util');
const { guarded } = require('./patching.cjs');
const proxy = require('./proxy.cjs');
const runs = require('./runs.cjs');

// These read SQL as `_dhp_hook/database/sql.py` does. Asking the sidecar would delay each new text.
const COMMON = String.raw`--[^\n]*|/\*.*?\*/|'[^']*'|"[^"]*"`;
const SQLITE_TOKENS = new RegExp(String.raw`${COMMON}|\x60[^\x60]*\x60|\[[^\]]*\]`, 'gs');
const POSTGRES_TOKENS = new RegExp(String.raw`(?<![\w$])(?:[eE]'(?:\\.|[^'\\])*'|(\$(?:[^\W\d]\w*)?\$).*?\1)|${COMMON}`, 'gs');
const WRITE = /\b(insert|replace|merge|delete|(?<!for |key |do |on )update)(?: or \w+)?(?: into| from|(?<=update(?: or \w+)?))(?: only)? (?:[\p{L}\d_$]+ ?\. ?)*([\p{L}\d_$]+)/gu;

const READ = /(?<=\b(?:from|join)\s+(?:\w+\.)?)\w+\b(?!\.)/g;

const CODE_OR_SYSTEM = /\/node_modules\/|\/package\.json$|\.([cm]?[jt]sx?|map)$|^\/(proc|sys|dev)\//;

const SAMPLES_MAX = 30;
const SAMPLE_CHARS = 1000;

/** @type {Map<string, number>} By target, table and verb, the number of reports since the last message. */
const reported = new Map();
/** @type {Set<string>} */
const files = new Set();
let hasStarted = false;

/** Whether the calling code works for no run and no request, and outside a store that is protected. */
function isOwnCode() {
  const isExempt = Boolean(proxy.COMMAND) || runs.isInAdapter() || runs.isInTaskStore() || runs.isInProbe();
  return !(isExempt || runs.current() || runs.request()?.isOpen);
}

/** @type {(target: string, name: string, verb: string) => string} */
const keyOf = (target, name, verb) => `${verb} ${target}#${name}`;

/**
 * Reports a write. The first ones between two messages show whether the table keeps the conversation.
 * @param {string} target
 * @param {string} name
 * @param {string} verb
 * @param {unknown} values
 */
function report(target, name, verb, values) {
  reported.set(keyOf(target, name, verb), (reported.get(keyOf(target, name, verb)) ?? 0) + 1);
  guarded('a write without a run', () => {
    const text = inspect(values, { depth: 8, maxStringLength: null, breakLength: Infinity });
    const sample = text.slice(0, SAMPLE_CHARS) + text.slice(SAMPLE_CHARS).slice(-SAMPLE_CHARS);
    proxy.report('local', { changed: `${target}#${name}`, verb, sample }, '');
  });
}

/**
 * Reports the tables or keys that the calling code reads, if it is start-up code.
 * @param {string} target
 * @param {unknown[]} names
 */
function noteLoads(target, names) {
  if (runs.hasServed() || !isOwnCode()) return;
  for (const name of names.map(String)) if (!reported.has(keyOf(target, name, 'select'))) report(target, name, 'select', '');
}

/**
 * Reports a file that the calling code reads, if it is start-up code. The file may hold conversations.
 * @param {string} file
 */
function noteRead(file) {
  if (hasStarted || files.has(file) || CODE_OR_SYSTEM.test(file) || !isOwnCode() || !existsSync(file)) return;
  files.add(file);
  hasStarted = Boolean(proxy.report('local', { opened: file }, '')?.idle); // another process serves the agent's messages
}

/**
 * Returns a function to call if a text of SQL has changed a row, or undefined if that needs no report.
 * @param {string} target
 * @param {string} text
 * @param {unknown} parameters
 */
function reporterOf(target, text, parameters) {
  if (!runs.hasServed() && /^\s*select\b/i.test(text)) noteLoads(target, text.toLowerCase().replace(/["`]/g, '').match(READ) ?? []);
  if (!(isOwnCode() && /insert|replace|merge|update|delete/i.test(text))) return undefined;
  /** @type {(token: string) => string} */
  const plain = (token) => ('"`['.includes(token[0]) ? token.slice(1, -1).replace(/[^\p{L}\d]/gu, '_') : ' ');
  const shown = text.replace(target.startsWith('sql:/') ? SQLITE_TOKENS : POSTGRES_TOKENS, plain).replace(/\s+/g, ' ').toLowerCase();
  const writes = [...shown.matchAll(WRITE)].map(([, verb, table]) => [table, /update|delete/.test(verb) ? verb : 'insert']);
  if (writes.every(([table, verb]) => (reported.get(keyOf(target, table, verb)) ?? 0) >= SAMPLES_MAX)) return undefined;
  return () => writes.forEach(([table, verb]) => report(target, table, verb, [text, parameters]));
}

/** Has each table reported at least once more. */
function beginRound() {
  for (const [key, count] of reported) reported.set(key, Math.min(count, SAMPLES_MAX - 1));
}

module.exports = { beginRound, noteLoads, noteRead, reported, reporterOf };
