// Carries the run and the sidecar's variables into child processes. A child that can be sent work after its start may
// serve several runs, so it gets none: one with an IPC channel or a terminal, and one of spawn() whose standard input
// is a pipe.
'use strict';

const childProcess = require('node:child_process');
const { randomBytes } = require('node:crypto');
const { setImmediate } = require('node:timers');
const background = require('../core/background.cjs');
const commands = require('../kinds/commands.cjs');
const fresh = require('../kinds/fresh.cjs');
const { nextKeys } = require('../kinds/ids.cjs');
const codingAgents = require('../kinds/coding_agents.cjs');
const { allFrames, guarded, wrap } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');
const variables = require('../core/variables.cjs');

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
function environmentOf(given, trust, words, directory) {
  if (given.DHP_PROXY !== proxy.URL_TEXT) {
    if (runs.current() && !proxy.COMMAND && !given.DHP_STDIO_RELAY && !commands.isEnabled)
      proxy.note(OWN_ENVIRONMENT);
    return given;
  }
  const [env, run] = [{ ...variables.forChild(given) }, runs.current()];
  if (run) env.DHP_HOOK_COMMAND ||= proxy.COMMAND ?? randomBytes(8).toString('hex');
  if (!run) Object.assign(env, variables.forEngine(env));
  if (!run) return trust && background.foreignToken() && runs.request().hasClient ? runs.request().lend(env) : env;
  if (!trust || env[VARIABLE]) return env;
  const values = commands.valuesIn(run, words, directory);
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

const parsed = (pairs) =>
  Object.fromEntries(pairs.map((each) => [each.split('=', 1)[0], each.slice(each.indexOf('=') + 1)]));

/** Like `environmentOf`, for an environment that is a list of NAME=VALUE. */
function pairsOf(pairs, trust, words, directory) {
  const given = parsed(pairs);
  const env = environmentOf(given, trust, words, directory);
  return env === given ? pairs : Object.entries(env).map(([name, value]) => `${name}=${value}`);
}

/** Returns Node's own options of a start, for the stand-in. A program with further descriptors or another user has none. */
function withStandIn(options) {
  const { file, args, envPairs, cwd, uid, gid } = options;
  const isPlain = [options.stdio].flat().length <= 3 && (uid ?? gid ?? null) === null;
  if (!isPlain) guarded('a program', () => commands.noteUnrecorded(file));
  const line = isPlain && guarded('a command', () => commands.throughStandIn(file, args, parsed(envPairs), cwd));
  if (line) guarded('a command', () => commands.noteOutputs(args));
  return line ? { ...options, file: line[0], args: line } : options;
}

/** Every asynchronous start passes here, also that of exec(), execFile() and fork(). */
function spawn(original, args) {
  const changed = guarded('a child process', () => {
    const [options] = args;
    if (!Array.isArray(options?.envPairs)) return undefined;
    commands.noteProgram(options.file, false);
    const streams = [options.stdio ?? 'pipe'].flat();
    const isAwaited =
      (runs.current() || runs.request()) &&
      allFrames(12).some(
        (each) => each.getFunctionName() === 'execFile' && each.getFileName() === 'node:child_process',
      );
    const serves = streams.includes('ipc') || ['pipe', 'overlapped'].includes(streams[0] ?? 'pipe');
    const trust = isAwaited ? 'own' : serves ? undefined : 'background';
    return [withStandIn({ ...options, envPairs: pairsOf(options.envPairs, trust, options.args ?? [], options.cwd) })];
  });
  const result = original.apply(this, changed ?? args);
  if (changed) Object.assign(this, { spawnfile: args[0].file, spawnargs: args[0].args ?? [] });
  guarded('a child process', () => codingAgents.watch(this));
  return result;
}

/** Every synchronous start passes here, after Node has checked its arguments and chosen its shell. */
function coverSynchronousStarts() {
  const { noDeprecation } = process;
  Reflect.set(process, 'noDeprecation', true);
  try {
    wrap(process.binding('spawn_sync'), 'spawn', function (original, [options]) {
      const result = original.call(this, withStandIn(options));
      if (!result.error) codingAgents.afterExit(result.pid, result.status, result.signal); // otherwise Node has killed it
      return result;
    });
  } finally {
    if (noDeprecation === undefined) delete process.noDeprecation;
    else Reflect.set(process, 'noDeprecation', noDeprecation);
  }
}

/** Returns the arguments of a synchronous start with the child's environment, or undefined if Node will refuse them. */
function withEnvironment(args, name) {
  const isShell = name === 'execSync';
  const at = !isShell && (Array.isArray(args[1]) || args[1] === undefined || args[1] === null) ? 2 : 1;
  const options = args[at] ?? {};
  if (name === 'spawnSync' && args[at] === null) return undefined;
  if (typeof args[0] !== 'string' || typeof options !== 'object' || Array.isArray(options)) return undefined;
  commands.noteProgram(isShell || options.shell ? 'sh' : args[0], true);
  const given = {};
  for (const each in options.env || process.env) given[each] = (options.env || process.env)[each]; // also inherited ones
  const env = environmentOf(given, 'own', [args[0], ...((at === 2 && args[1]) || []), options.input], options.cwd);
  return env === given ? undefined : Object.assign([...args], { [at]: { ...options, env } });
}

/** Delays node-pty's exit callback past one read. It drops unread output after 200 ms, even if it could not read. */
function afterNextRead(onExit) {
  return (...status) => setImmediate(() => setImmediate(onExit, ...status));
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
      Array.isArray(args[2]) && guarded('a terminal', () => (commands.noteProgram(args[0], false), pairsOf(args[2])));
    if (!pairs) return original.apply(this, args);
    const [file, words, , cwd, , , uid] = args;
    const start = withStandIn({ file, args: [file, ...words], envPairs: pairs, cwd, uid: uid < 0 ? null : uid });
    const given = args.map((each) => (typeof each === 'function' ? afterNextRead(each) : each));
    return original.apply(this, Object.assign(given, [start.file, start.args.slice(1), pairs]));
  });
}

function install() {
  // The sidecar's hash seed for Python agents is secret.
  if (process.env.DHP_HOOK_SEED) for (const name of ['DHP_HOOK_SEED', 'PYTHONHASHSEED']) delete process.env[name];
  guarded('the run of a child process', inherit);
  wrap(childProcess.ChildProcess.prototype, 'spawn', spawn);
  if (commands.isEnabled) guarded('synchronous commands', coverSynchronousStarts);
  guarded('signals', codingAgents.install);
  for (const name of ['spawnSync', 'execSync', 'execFileSync']) {
    wrap(childProcess, name, function (original, args) {
      return original.apply(this, guarded('a child process', () => withEnvironment(args, name)) ?? args);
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
