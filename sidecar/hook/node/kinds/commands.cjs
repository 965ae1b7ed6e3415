// Starts a program through the stand-in, which has the sidecar record it as a command, and reports its start.
'use strict';

const { createHash } = require('node:crypto');
const { accessSync, closeSync, constants, existsSync, openSync, readSync, statSync } = require('node:fs');
const { tmpdir } = require('node:os');
const path = require('node:path');
const background = require('../core/background.cjs');
const proxy = require('../core/proxy.cjs');
const reports = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');
const fresh = require('./fresh.cjs');

const { DHP_COMMANDS: DIRECTORY, DHP_HOOK_CHILD: CHILD, DHP_RELAY_PYTHON: PYTHON } = process.env;
const STAND_IN = path.join(__dirname, '..', '..', 'commands', '__main__.py');
const SHELLS = ['sh', 'bash', 'dash', 'zsh', 'ksh'];
/** Linux's limits. */
const [INTERPRETERS_MAX, WORD_BYTES_MAX] = [4, (128 << 10) - 1];
const VARYING =
  /^(DHP_|TRACE|OTEL_|BAGGAGE|SENTRY_|NODE_OPTIONS|(HTTPS?|NO)_PROXY$)|CA_?(BUNDLE|CERTS|INFO)$|^SSL_CERT|^GIT_SSL_CAPATH$/i;
const OUTPUTS_MAX = 4096;

/** For each run that has reported a command, whether the sidecar has answered. */
const programs = new WeakMap();
/** By run, the temporary files that its commands were told to create. */
const outputs = new WeakMap();

function isExecutable(file) {
  try {
    accessSync(file, constants.X_OK);
    return statSync(file).isFile();
  } catch {
    return false;
  }
}

function found(program, env, directory) {
  const places = program.includes('/') ? [''] : (env.PATH ?? '/usr/bin:/bin').split(':');
  return places.map((each) => (each ? path.join(each, program) : program)).find((each) => isExecutable(path.resolve(directory, each)));
}

/** Returns the format and the machine of a program, or of a script's interpreter. Without one, it is undefined. */
function formatOf(program, directory, depth = 0) {
  const file = path.resolve(directory, program);
  if (depth > INTERPRETERS_MAX || !isExecutable(file)) return undefined;
  const [head, descriptor] = [Buffer.alloc(256), openSync(file, 'r')];
  readSync(descriptor, head);
  closeSync(descriptor);
  const interpreter = /^#![ \t]*([^ \t\n\0]+)/.exec(head.toString())?.[1];
  if (interpreter) return formatOf(interpreter, directory, depth + 1);
  const magic = head.toString('hex', 0, 4);
  return ['cffaedfe', 'cafebabe'].includes(magic) ? 'Mach-O' : magic + head.toString('hex', 18, 20);
}

/** Returns a digest of the variables that the agent has set for one program. */
function changed(env) {
  const isOurs = (name, value) => VARYING.test(name) || `${value}`.endsWith('/dhp-inject.so');
  const own = Object.entries(env).filter(([name, value]) => process.env[name] !== value && !isOurs(name, value));
  return own.length ? createHash('sha256').update(JSON.stringify(own.sort())).digest('hex') : '';
}

/** A child's directory may be named by an id, like its arguments. */
function ownDirectory() {
  try {
    return process.cwd();
  } catch {
    return ''; // it has been deleted
  }
}

/** Returns `DHP-Fresh` for a child's arguments and directory. */
const valuesIn = (run, words, directory) =>
  fresh.header(run, '', Buffer.from([...words, directory, ownDirectory()].join('\0')), '', false);

/**
 * Returns the command line of a program's stand-in, or undefined if the program is started as it is. So is one that
 * cannot be executed: the agent must get that error from Node. `words` has the program's name first.
 */
function throughStandIn(program, words, env, directory) {
  if ((CHILD && !existsSync(CHILD)) || background.foreignToken()) return undefined;
  const [run, file] = [runs.current(), DIRECTORY && found(program, env, String(directory || '.'))];
  if (!file || file.startsWith(DIRECTORY) || env.DHP_STDIO_RELAY) return undefined;
  if (!run && !CHILD && !SHELLS.includes(path.basename(file))) { // the sidecar can tell only whose script a shell has
    reports.report(null, 'started', path.basename(file), [], reports.callers());
    return undefined;
  }
  const format = formatOf(file, String(directory || '.'));
  if (!format) return undefined;
  const isTooLong = process.platform === 'linux' && words.some((each) => Buffer.byteLength(String(each)) > WORD_BYTES_MAX);
  // The stand-in could fail in another way than the program.
  if (!words[0] || isTooLong || format !== formatOf('/bin/sh', '/')) return void noteUnrecorded(file);
  // A program that may get other work later lacks the variable.
  const values = env.DHP_HOOK_RUN?.split('.').pop() ?? (run && valuesIn(run, words, directory));
  run?.draws?.flush(); // the command may depend on them
  const token = run ? run.token + (background.isInDoubt() ? '?' : '') : '';
  const about = { token, fresh: values ?? '', changed: changed(env) };
  return [PYTHON, '-I', '-S', STAND_IN, DIRECTORY, JSON.stringify(about), file, ...words];
}

/** Tells the sidecar that a run starts a program which cannot be recorded. */
function noteUnrecorded(program) {
  const [run, query] = [runs.current(), new URLSearchParams({ program: path.basename(program) })];
  if (run && DIRECTORY && !CHILD) proxy.askNow(`/.dhp/unrecorded?${query}`, run.token);
}

const isInTemporaryDirectory = (file) => ['/tmp', '/var/tmp', tmpdir()].includes(path.dirname(file));

/**
 * Reports that a program is started, without its arguments. If it will be a step, a run's first is enough, and the
 * agent need not wait for the answer. A child process has nothing to add, since its start has been reported.
 * With `blocks`, the agent is about to block its event loop for as long as the program runs.
 */
function noteProgram(command, blocks) {
  const [run, name] = [runs.current(), path.basename(String(command)).slice(-200)];
  if (run?.isInherited) return;
  if (!DIRECTORY) return void reports.report(run, 'started', name, [], reports.callers());
  if (!run || programs.get(run) || (programs.has(run) && !blocks)) return;
  const target = `/.dhp/local?${new URLSearchParams({ started: name })}`;
  programs.set(run, blocks);
  if (!blocks) proxy.ask(target, run.token).then(() => programs.set(run, true), () => programs.delete(run));
  else if (proxy.askNow(target, run.token) === undefined) programs.delete(run);
}

/** Notes the new temporary files that a recorded command names, whose removal is no effect. */
function noteOutputs(words) {
  const run = runs.current();
  if (!run) return;
  const known = outputs.get(run) ?? new Set();
  outputs.set(run, known);
  for (const file of words.join(' ').match(/\/[\w./-]+/g) ?? []) {
    if (known.size < OUTPUTS_MAX && isInTemporaryDirectory(file) && !existsSync(file)) known.add(file);
  }
}

/** Whether `noteOutputs` has noted a file for a run. */
const isOutput = (run, file) => outputs.get(run)?.has(file);

module.exports = {
  isEnabled: Boolean(DIRECTORY), isInTemporaryDirectory, isOutput, noteOutputs, noteProgram, noteUnrecorded,
  throughStandIn, valuesIn,
};
