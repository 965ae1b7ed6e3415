// Tells the sidecar when a run first starts a program, and first writes a file, because a re-run will do that again.
'use strict';

const fs = require('node:fs');
const path = require('node:path');
const { guarded, wrap } = require('../patching.cjs');
const proxy = require('../proxy.cjs');
const runs = require('../runs.cjs');

/** By function, the position of the argument that names the changed file. Streams call open(). */
const WRITERS = {
  open: 0, writeFile: 0, appendFile: 0, truncate: 0, unlink: 0, rm: 0, rmdir: 0, mkdir: 0, chmod: 0,
  rename: 1, copyFile: 1, cp: 1, link: 1, symlink: 1,
};
const { O_WRONLY, O_RDWR, O_CREAT, O_TRUNC } = fs.constants;
const TEMPORARY_MAX = 4096;
const { existsSync } = fs;

/** By action, and for each run that has been reported, whether the sidecar has answered. */
const reports = { started: new WeakMap(), wrote: new WeakMap() };
/** The directories from mkdtemp(), which a re-run does not find. */
const temporary = new Set();

/**
 * Reports the current run's first program, or its first write. The agent does not wait for that, unless it is about to block its event
 * loop for as long as a program runs: then another thread sends the report first. A child process has nothing to
 * add, since its start has been reported.
 */
function report(action, name, blocks = false) {
  const [run, reported] = [runs.current(), reports[action]];
  if (!run || run.isInherited || reports.wrote.get(run) || reported.get(run) || (reported.has(run) && !blocks)) return;
  const target = `/.dhp/local?${new URLSearchParams({ [action]: name.slice(-200) })}`;
  reported.set(run, blocks);
  if (!blocks) proxy.ask(target, run.token).then(() => reported.set(run, true), () => reported.delete(run));
  else if (proxy.askNow(target, run.token) === undefined) reported.delete(run);
}

function isIgnored(file) {
  if (/^\/(dev(?!\/shm)|proc|sys)\//.test(file)) return true;
  for (let each = file; each !== path.dirname(each); each = path.dirname(each)) if (temporary.has(each)) return true;
  return false;
}

function inspect(name, args) {
  const [given, flags] = [args[WRITERS[name]], args[1]];
  if (!(typeof given === 'string' || given instanceof URL || Buffer.isBuffer(given))) return; // it is open already
  const writes = typeof flags === 'string' ? /[wa+]/.test(flags) : typeof flags === 'number' && flags & (O_WRONLY | O_RDWR | O_CREAT | O_TRUNC);
  if (name === 'open' && !writes) return;
  const file = path.resolve(given instanceof URL ? require('node:url').fileURLToPath(given) : String(given));
  if (!isIgnored(file) && !(name === 'mkdir' && existsSync(file))) report('wrote', file);
}

function noteTemporary(directory) {
  if (directory) guarded('a temporary directory', () => temporary.add(path.resolve(String(directory))));
  if (temporary.size > TEMPORARY_MAX) temporary.delete(temporary.values().next().value);
  return directory;
}

function install() {
  for (const name of Object.keys(WRITERS)) {
    for (const [owner, member] of [[fs, name], [fs, `${name}Sync`], [fs.promises, name]]) {
      wrap(owner, member, function (original, args) {
        const run = runs.current();
        if (run && !reports.wrote.has(run)) guarded('a change to a file', () => inspect(name, args));
        return original.apply(this, args);
      });
    }
  }
  wrap(fs, 'mkdtempSync', (original, args) => noteTemporary(original(...args)));
  wrap(fs.promises, 'mkdtemp', (original, args) => original(...args).then(noteTemporary));
  wrap(fs, 'mkdtemp', (original, args) =>
    original(...args.map((each) => (typeof each === 'function' ? (error, made) => (error ? each(error) : each(error, noteTemporary(made))) : each))),
  );
}

/** Reports that the current run starts a program. Its arguments may be secret, and are left out. */
const noteProgram = (command, blocks) => report('started', path.basename(String(command)), blocks);

module.exports = { install, noteProgram };
