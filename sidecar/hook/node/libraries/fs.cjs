// @ts-check
// Reports the files that a run writes, with the facts that the gate asks for.
'use strict';

const fs = require('node:fs');
const path = require('node:path');
const { isInTemporaryDirectory, isOutput } = require('../kinds/commands.cjs');
const { noteRead } = require('../core/own_writes.cjs');
const { guarded, wrap } = require('../core/patching.cjs');
const reports = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');

/** @typedef {import('../core/reports.cjs').Run} Run */

/** @type {Record<string, number>} By function, the position of the argument that names the file. Streams call open(). */
const FUNCTIONS = {
  open: 0, writeFile: 0, appendFile: 0, truncate: 0, unlink: 0, rm: 0, rmdir: 0, mkdir: 0, chmod: 0,
  readFile: 0, rename: 1, copyFile: 1, cp: 1, link: 1, symlink: 1,
};
const { O_WRONLY, O_RDWR, O_CREAT, O_TRUNC, O_APPEND, O_EXCL } = fs.constants;
const TEMPORARY_MAX = 4096;
const { existsSync, statSync } = fs;
const { temporary, temporaryRoot } = reports;

/** @type {Set<string>} */
const locks = new Set();

/**
 * Whether a call opens an empty lock file, or removes one that it has opened. A marker that outlives a kill is none.
 * @param {string} file
 * @param {string} name The function's name.
 * @param {string | number} flags
 */
function isLock(file, name, flags) {
  if (!file.endsWith('.lock') || !['open', 'unlink'].includes(name) || statSync(file, { throwIfNoEntry: false })?.size) return false;
  /** @type {(letters: RegExp, bits: number) => boolean} */
  const has = (letters, bits) => (typeof flags === 'string' ? letters.test(flags) : Boolean(flags & bits));
  if (name === 'unlink') return locks.has(file);
  const isHeld = has(/[a+]/, O_APPEND | O_RDWR) && !has(/x/, O_EXCL);
  if (isHeld && locks.size < TEMPORARY_MAX) locks.add(file);
  return isHeld;
}

/**
 * Returns what a call does to its file, in the sidecar's words.
 * @param {string} name The function's name.
 * @param {any[]} args
 */
function actionOf(name, [, second, third]) {
  const flags = name === 'open' ? second : name.endsWith('File') ? (name === 'readFile' ? second : third)?.flag : undefined;
  if (typeof flags === 'string') return /[w+]/.test(flags) ? 'wrote' : flags.includes('a') ? 'appended' : 'read';
  if (typeof flags === 'number') {
    if ((flags & (O_APPEND | O_RDWR | O_TRUNC)) === O_APPEND) return 'appended';
    return flags & (O_WRONLY | O_RDWR | O_CREAT | O_TRUNC) ? 'wrote' : 'read';
  }
  return { open: 'read', readFile: 'read', appendFile: 'appended', mkdir: 'created' }[name] ?? 'wrote';
}

/**
 * Reports a call that changes a file, or reads a watched one. Returns an error if the run must not make it.
 * @param {Run | null} run
 * @param {string} name The function's name.
 * @param {any[]} args
 */
function inspect(run, name, args) {
  const [given, action, answers] = [args[FUNCTIONS[name]], actionOf(name, args), reports.answersOf(run)];
  if (!(typeof given === 'string' || given instanceof URL || Buffer.isBuffer(given))) return undefined; // it is open already
  const mayLoad = action === 'read' && !runs.hasServed();
  if (!mayLoad && (!answers || (action === 'read' && !run?.watched.length))) return undefined;
  const file = path.resolve(given instanceof URL ? require('node:url').fileURLToPath(given) : String(given));
  if (mayLoad) noteRead(file);
  if (action === 'read' || !answers) return run?.watched.includes(file) ? reports.report(run, action, file) : undefined;
  const changesNothing = file === '/dev/null' || (name === 'mkdir' && existsSync(file));
  const hasMode = name === 'chmod' && existsSync(file) && (statSync(file).mode & 0o7777) === args[1];
  if (changesNothing || hasMode || answers.covered.some((each) => file.startsWith(each))) return undefined;
  const root = temporaryRoot(file);
  if (root && isInTemporaryDirectory(root)) return reports.report(run, 'wrote', root, ['temporary']);
  const callers = reports.callers();
  const facts = Object.entries({
    scratch: root,
    library: callers.length,
    lock: isLock(file, name, args[1]),
    ensured: name === 'mkdir' && args[1]?.recursive,
    output: run && ['unlink', 'rm'].includes(name) && isOutput(run, file),
  });
  const held = facts.filter(([, holds]) => holds).map(([fact]) => fact);
  return reports.report(run, root ? 'wrote' : action, root ?? file, held, callers);
}

/** @param {string | Buffer} directory */
function noteTemporary(directory) {
  if (directory) guarded('a temporary directory', () => temporary.add(path.resolve(String(directory))));
  if (temporary.size > TEMPORARY_MAX) temporary.delete(temporary.values().next().value ?? '');
  return directory;
}

/** @typedef {(this: unknown, original: Function, args: any[]) => unknown} Replacement */
/** @type {(owner: object, name: string, replacement: Replacement) => void} */
const cover = wrap;

function install() {
  for (const name of Object.keys(FUNCTIONS)) {
    /** @type {[object, string][]} */
    const forms = [[fs, name], [fs, `${name}Sync`], [fs.promises, name]];
    for (const [owner, member] of forms) {
      cover(owner, member, function (original, args) {
        const run = runs.current();
        const error = !run?.isInherited && guarded('a change to a file', () => inspect(run, name, args));
        if (!error) return original.apply(this, args);
        if (owner === fs.promises) return Promise.reject(error);
        if (member === name && typeof args.at(-1) === 'function') return process.nextTick(args.at(-1), error);
        throw error;
      });
    }
  }
  /** @type {(callback: Function) => (error: Error | null, made: string) => void} */
  const noting = (callback) => (error, made) => (error ? callback(error) : callback(error, noteTemporary(made)));
  cover(fs, 'mkdtempSync', (original, args) => noteTemporary(original(...args)));
  cover(fs.promises, 'mkdtemp', (original, args) => original(...args).then(noteTemporary));
  cover(fs, 'mkdtemp', (original, args) => original(...args.map((each) => (typeof each === 'function' ? noting(each) : each))));
}

module.exports = { install };
