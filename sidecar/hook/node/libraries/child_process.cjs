// Carries the run and the sidecar's variables into child processes. A child that can be sent work after its start may
// serve several runs, so it gets none: one with an IPC channel or a terminal, and one of spawn() whose standard input
// is a pipe.
'use strict';

const childProcess = require('node:child_process');
const { randomBytes } = require('node:crypto');
const background = require('../background.cjs');
const { noteProgram } = require('./fs.cjs');
const fresh = require('../fresh.cjs');
const { nextKeys } = require('../ids.cjs');
const { allFrames, guarded, wrap } = require('../patching.cjs');
const proxy = require('../proxy.cjs');
const runs = require('../runs.cjs');
const variables = require('../variables.cjs');

/** TOKEN.RERUN.TRUST.SCOPE.FRESH, as in the Python hook's `processes`. */
const VARIABLE = 'DHP_HOOK_RUN';
const OWN_ENVIRONMENT =
  'the calls of a program that the agent starts with an environment of its own are not protected; a re-run makes ' +
  "them again. Pass it the agent's environment";

function inherit() {
  if (!process.env[VARIABLE]) return;
  const [token, rerun, trust, scope, values] = process.env[VARIABLE].split('.');
  delete process.env[VARIABLE];
  const run = new runs.Run(token, scope, rerun === '1');
  fresh.adopt(run, values);
  runs.inherit(run);
  background.inherit(trust);
}

/** Returns a child's environment. `trust` is 'own' or 'background', or undefined if the child gets no run. */
function environmentOf(given, trust, words) {
  if (given.DHP_PROXY !== proxy.URL_TEXT) {
    if (runs.current() && !proxy.COMMAND && !given.DHP_STDIO_RELAY) proxy.note(OWN_ENVIRONMENT);
    return given;
  }
  const [env, run] = [{ ...variables.forChild(given) }, runs.current()];
  if (run) env.DHP_HOOK_COMMAND ||= proxy.COMMAND ?? randomBytes(8).toString('hex');
  if (!run || !trust || env[VARIABLE]) return env;
  const values = fresh.header(run, '', Buffer.from(words.join('\0')), '', false);
  if (values || !proxy.COMMAND) run.draws?.flush(); // the child's calls may depend on them
  const description = [
    run.token,
    Number(run.rerun),
    background.isInDoubt() ? 'doubtful' : trust,
    nextKeys(run).join('_'),
    values,
  ];
  return { ...env, [VARIABLE]: description.join('.') };
}

/** The same for an environment that is a list of NAME=VALUE. */
function pairsOf(pairs, trust, words) {
  const given = Object.fromEntries(pairs.map((each) => [each.split('=', 1)[0], each.slice(each.indexOf('=') + 1)]));
  const env = environmentOf(given, trust, words);
  return env === given ? pairs : Object.entries(env).map(([name, value]) => `${name}=${value}`);
}

/** Every asynchronous start passes here, also that of exec(), execFile() and fork(). */
function spawn(original, args) {
  const changed = guarded('a child process', () => {
    const [options] = args;
    if (!Array.isArray(options?.envPairs)) return undefined;
    noteProgram(options.file, false);
    const streams = [options.stdio ?? 'pipe'].flat();
    const isAwaited =
      runs.current() &&
      allFrames(12).some(
        (each) => each.getFunctionName() === 'execFile' && each.getFileName() === 'node:child_process',
      );
    const serves = streams.includes('ipc') || ['pipe', 'overlapped'].includes(streams[0] ?? 'pipe');
    return [
      {
        ...options,
        envPairs: pairsOf(options.envPairs, isAwaited ? 'own' : serves ? undefined : 'background', options.args ?? []),
      },
    ];
  });
  return original.apply(this, changed ?? args);
}

/** Returns the arguments of a synchronous start with the child's environment, or undefined if Node will refuse them. */
function withEnvironment(args, isShell) {
  const at = !isShell && (Array.isArray(args[1]) || args[1] === undefined || args[1] === null) ? 2 : 1;
  const options = args[at] ?? {};
  if (typeof args[0] !== 'string' || typeof options !== 'object' || Array.isArray(options)) return undefined;
  noteProgram(isShell || options.shell ? 'sh' : args[0], true);
  const given = {};
  for (const name in options.env || process.env) given[name] = (options.env || process.env)[name]; // also inherited ones
  const env = environmentOf(given, 'own', [args[0], ...((at === 2 && args[1]) || []), options.input]);
  return env === given ? undefined : Object.assign([...args], { [at]: { ...options, env } });
}

/** node-pty starts its children in native code, from a list of variables. */
function coverTerminals(addon) {
  if (
    !['fork', 'open', 'resize'].every(
      (name) => typeof Object.getOwnPropertyDescriptor(addon, name)?.value === 'function',
    )
  )
    return;
  wrap(addon, 'fork', function (original, args) {
    const pairs =
      Array.isArray(args[2]) && guarded('a terminal', () => (noteProgram(args[0], false), pairsOf(args[2])));
    return original.apply(this, pairs ? Object.assign([...args], { 2: pairs }) : args);
  });
}

function install() {
  // The sidecar's hash seed for Python agents is secret.
  if (process.env.DHP_HOOK_SEED) for (const name of ['DHP_HOOK_SEED', 'PYTHONHASHSEED']) delete process.env[name];
  guarded('the run of a child process', inherit);
  wrap(childProcess.ChildProcess.prototype, 'spawn', spawn);
  for (const name of ['spawnSync', 'execSync', 'execFileSync']) {
    wrap(childProcess, name, function (original, args) {
      return original.apply(this, guarded('a child process', () => withEnvironment(args, name === 'execSync')) ?? args);
    });
  }
  wrap(process, 'dlopen', function (original, args) {
    const result = original.apply(this, args);
    guarded('an addon', () => coverTerminals(Object(args[0].exports)));
    return result;
  });
  if (!process.execve) return;
  wrap(process, 'execve', function (original, [file, list = [], env = process.env]) {
    return original.call(this, file, list, guarded('a program', () => environmentOf(env, 'own', list)) ?? env);
  });
}

module.exports = { install };
