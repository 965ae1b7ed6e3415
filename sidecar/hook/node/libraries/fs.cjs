// Tells the sidecar when a run first starts a program, and when it writes a file, because a re-run will do that again.
'use strict';

const fs = require('node:fs');
const path = require('node:path');
const { guarded, wrap } = require('../patching.cjs');
const proxy = require('../proxy.cjs');
const runs = require('../runs.cjs');

/** By function, the position of the argument that names the file. Streams call open(). */
const FUNCTIONS = {
  open: 0, writeFile: 0, appendFile: 0, truncate: 0, unlink: 0, rm: 0, rmdir: 0, mkdir: 0, chmod: 0,
  readFile: 0, rename: 1, copyFile: 1, cp: 1, link: 1, symlink: 1,
};
const { O_WRONLY, O_RDWR, O_CREAT, O_TRUNC, O_APPEND, O_EXCL } = fs.constants;
const TEMPORARY_MAX = 4096;
const { existsSync, statSync } = fs;

/** For each run that has reported a program, whether the sidecar has answered. */
const programs = new WeakMap();
/** By run: its `reported` files, whether the sidecar needs `more`, and the directory `within` which it does not. */
const files = new WeakMap();
/** The directories from mkdtemp(), which a re-run does not find. */
const temporary = new Set();
/** By run, the temporary files that its commands were told to create. */
const outputs = new WeakMap();
const locks = new Set();

/**
 * Reports the current run's first program. Its arguments may be secret, and are left out. The agent does not wait for
 * that, unless it is about to block its event loop for as long as the program runs. A child process has nothing to
 * add, since its start has been reported.
 */
function noteProgram(command, blocks) {
  const run = runs.current();
  if (!run || run.isInherited || programs.get(run) || (programs.has(run) && !blocks)) return;
  const target = `/.dhp/local?${new URLSearchParams({ started: path.basename(String(command)).slice(-200) })}`;
  programs.set(run, blocks);
  if (!blocks) proxy.ask(target, run.token).then(() => programs.set(run, true), () => programs.delete(run));
  else if (proxy.askNow(target, run.token) === undefined) programs.delete(run);
}

/** Notes the new temporary files that a recorded command names, so that their removal is not reported. */
function noteOutputs(words) {
  const run = runs.current();
  if (!run) return;
  const [known, places] = [outputs.get(run) ?? outputs.set(run, new Set()).get(run), ['/tmp', '/var/tmp', require('node:os').tmpdir()]];
  for (const file of words.join(' ').match(/\/[\w./-]+/g) ?? []) {
    if (known.size < TEMPORARY_MAX && places.includes(path.dirname(file)) && !existsSync(file)) known.add(file);
  }
}

/** Whether a call opens an empty lock file, or removes one that it has opened. A marker that outlives a kill is none. */
function isLock(file, name, flags) {
  if (!file.endsWith('.lock') || !['open', 'unlink'].includes(name) || statSync(file, { throwIfNoEntry: false })?.size) return false;
  const has = (letters, bits) => (typeof flags === 'string' ? letters.test(flags) : Boolean(flags & bits));
  if (name === 'unlink') return locks.has(file);
  const isHeld = has(/[a+]/, O_APPEND | O_RDWR) && !has(/x/, O_EXCL);
  if (isHeld && locks.size < TEMPORARY_MAX) locks.add(file);
  return isHeld;
}

function isIgnored(file) {
  if (/^\/(dev(?!\/shm)|proc|sys)\//.test(file)) return true;
  for (let each = file; each !== path.dirname(each); each = path.dirname(each)) if (temporary.has(each)) return true;
  return false;
}

/** Returns what a call does to its file, in the sidecar's words. */
function actionOf(name, [, second, third]) {
  const flags = name === 'open' ? second : name.endsWith('File') ? (name === 'readFile' ? second : third)?.flag : undefined;
  if (typeof flags === 'string') return /[w+]/.test(flags) ? 'wrote' : flags.includes('a') ? 'appended' : 'read';
  if (typeof flags === 'number') {
    if ((flags & (O_APPEND | O_RDWR | O_TRUNC)) === O_APPEND) return 'appended';
    return flags & (O_WRONLY | O_RDWR | O_CREAT | O_TRUNC) ? 'wrote' : 'read';
  }
  return { open: 'read', readFile: 'read', appendFile: 'appended', mkdir: 'created' }[name] ?? 'wrote';
}

/** Reports a call if the sidecar must know of it. Returns an error if the run must not make it. */
function inspect(run, name, args) {
  const [given, action] = [args[FUNCTIONS[name]], actionOf(name, args)];
  if (!(typeof given === 'string' || given instanceof URL || Buffer.isBuffer(given))) return undefined; // it is open already
  if (action === 'read' && !run.watched.length) return undefined;
  const file = path.resolve(given instanceof URL ? require('node:url').fileURLToPath(given) : String(given));
  const state = files.get(run) ?? files.set(run, { reported: new Set(), more: true }).get(run);
  const isNeeded = action === 'read' ? run.watched.includes(file) : state.more && !file.startsWith(`${state.within}/`);
  if (!isNeeded || state.reported.has(action + file) || isIgnored(file) || (name === 'mkdir' && existsSync(file))) return undefined;
  if (isLock(file, name, args[1]) || (['unlink', 'rm'].includes(name) && outputs.get(run)?.has(file))) return undefined;
  const answer = proxy.report('local', { [action]: file.slice(-1000) }, run.token);
  if (answer && !answer.error) {
    state.reported.add(action + file);
    if (action !== 'read') Object.assign(state, { more: false }, answer);
  }
  return answer?.error;
}

function noteTemporary(directory) {
  if (directory) guarded('a temporary directory', () => temporary.add(path.resolve(String(directory))));
  if (temporary.size > TEMPORARY_MAX) temporary.delete(temporary.values().next().value);
  return directory;
}

function install() {
  for (const name of Object.keys(FUNCTIONS)) {
    for (const [owner, member] of [[fs, name], [fs, `${name}Sync`], [fs.promises, name]]) {
      wrap(owner, member, function (original, args) {
        const run = runs.current();
        const error = run && !run.isInherited && guarded('a change to a file', () => inspect(run, name, args));
        if (!error) return original.apply(this, args);
        if (owner === fs.promises) return Promise.reject(error);
        if (member === name && typeof args.at(-1) === 'function') return process.nextTick(args.at(-1), error);
        throw error;
      });
    }
  }
  wrap(fs, 'mkdtempSync', (original, args) => noteTemporary(original(...args)));
  wrap(fs.promises, 'mkdtemp', (original, args) => original(...args).then(noteTemporary));
  wrap(fs, 'mkdtemp', (original, args) =>
    original(...args.map((each) => (typeof each === 'function' ? (error, made) => (error ? each(error) : each(error, noteTemporary(made))) : each))),
  );
}

module.exports = { install, noteOutputs, noteProgram };
