// @ts-check
// Reports a use to the sidecar's gate before it happens, and remembers the answer. The hook exempts nothing.
// `sidecar/recorder/proxy/admission/gate.py` describes the requests and the answers.
'use strict';

const { realpathSync } = require('node:fs');
const path = require('node:path');
const { foreignTokenOfUse } = require('./background.cjs');
const ownWrites = require('./own_writes.cjs');
const { HOOK, allFrames, guarded } = require('./patching.cjs');
const proxy = require('./proxy.cjs');
const runs = require('./runs.cjs');

/** @typedef {{ token: string, isInherited: boolean, watched: string[] }} Run */
/** @typedef {{ error?: Error, again?: true, round?: true, any?: true, idle?: true, within?: string }} Answer */
/**
 * The gate's answers for one run, or for the code without a run since the last message.
 * @typedef {object} Answers
 * @property {Set<string>} known The uses that it has answered.
 * @property {Set<string>} ofRound Likewise, if the answer holds only until `beginRound`.
 * @property {string[]} covered The directories whose files need no report, each with a final slash.
 */

const FILE_ACTIONS = ['wrote', 'appended', 'created'];
const REMEMBERED_MAX = 8192;
const TARGET_MAX = 1000;
const FRAMES_MAX = 16;

/** @type {WeakMap<Run, Answers>} */
const byRun = new WeakMap();
/** @type {Answers | undefined} Undefined while no run is at work, so that the agent's other work costs nothing. */
let withoutRun;
/** @type {Set<string>} */
const claims = new Set();
/** @type {Set<string>} The directories from mkdtemp(), which a re-run does not find. */
const temporary = new Set();

/** Has the uses without a run reported again, since they may be this message's. */
function onMessage() {
  ownWrites.reported.clear();
  withoutRun = { known: new Set(), ofRound: new Set(), covered: [] };
}

/**
 * Forgets the answers that hold for one round. Any call through the proxy may be a model's.
 * It is called when the request leaves, and again when its answer begins: a use in between may be journalled
 * before the call's intent. A call without a run may be any run's.
 * @param {Run | null | undefined} run
 */
function beginRound(run) {
  ownWrites.beginRound();
  for (const answers of [withoutRun, ...(run ? [run] : runs.all()).map((affected) => byRun.get(affected))]) {
    if (!answers) continue;
    answers.ofRound.clear();
    answers.covered = answers.covered.filter((directory) => directory !== '/');
  }
}

/**
 * Returns the answers for a run's code, or undefined if its uses need no report.
 * @param {Run | null} run
 */
function answersOf(run) {
  if (run && !byRun.has(run)) byRun.set(run, { known: new Set(), ofRound: new Set(), covered: [] });
  return run ? byRun.get(run) : withoutRun;
}

/**
 * Returns a path with the links resolved, as far as it exists.
 * @param {string} file
 * @returns {string}
 */
function resolved(file) {
  try {
    return realpathSync.native(file);
  } catch {
    return file === path.dirname(file) ? file : path.join(resolved(path.dirname(file)), path.basename(file));
  }
}

/**
 * Returns the directory from mkdtemp() that a path is or is in, if any.
 * @param {string} file
 */
function temporaryRoot(file) {
  for (let each = file; each !== path.dirname(each); each = path.dirname(each)) {
    if (temporary.has(each)) return each;
  }
  return undefined;
}

/**
 * Reports a use unless the gate has answered its like. Returns an error if the run must not make it.
 * @param {Run | null} run
 * @param {string} action
 * @param {string} target
 * @param {string[]} facts
 * @param {string[]} packages From `callers`.
 */
function report(run, action, target, facts = [], packages = []) {
  const answers = answersOf(run);
  const about = { facts: [...facts, ...(!run && runs.isInAdapter() ? ['store'] : [])].join(), callers: packages.join() };
  const token = run?.token ?? (answers && foreignTokenOfUse());
  const [exact, general] = [target, ''].map((each) => [action, each, !token, about.facts, about.callers].join('\0'));
  if (!answers || answers.ofRound.has(exact) || answers.known.has(exact) || answers.known.has(general)) return undefined;
  const isFile = FILE_ACTIONS.includes(action);
  const members = { [action]: target.slice(-TARGET_MAX), ...about, ...(isFile && { real: resolved(target).slice(-TARGET_MAX) }) };
  if (action === 'address') members.callers = callers().join();
  /** @type {Answer | undefined} */
  const answer = proxy.report(action === 'address' ? 'unrecorded' : 'local', members, token);
  if (answer?.error) return run ? answer.error : undefined;
  const known = answer?.round ? answers.ofRound : answers.known;
  if (known.size >= REMEMBERED_MAX) known.clear();
  if (answer ? !answer.again : action === 'address') known.add(answer?.any ? general : exact); // or each write would try again
  if (answer?.idle) withoutRun = undefined;
  else if (isFile && answer?.within !== undefined) answers.covered.push(`${answer.within}/`);
  return undefined;
}

/** Returns the packages that the calling code is in, innermost first. They end at the agent's own code. */
function callers() {
  /** @type {string[]} */
  const all = allFrames(FRAMES_MAX).map((/** @type {NodeJS.CallSite} */ frame) => frame.getFileName() ?? '');
  const files = all.filter((file) => file.includes('/') && !file.startsWith('node:') && !file.startsWith(HOOK));
  /** @type {Set<string>} */
  const packages = new Set();
  for (const file of files.length ? files : [resolved(process.argv[1] ?? '/')]) { // a stream opens its file later
    const name = /.*\/node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(file)?.[1];
    if (!name) break;
    packages.add(name);
  }
  return [...packages];
}

/**
 * Reports that code is about to write to a server. A command's connections are observed from outside.
 * Returns an error if the run must not do that.
 * @param {{ path?: string, host: string, port: number } | undefined} server
 * @param {Run | null} run
 * @returns {Error | undefined}
 */
function beforeUse(server, run) {
  if (!server || proxy.COMMAND || proxy.isAt(server)) return undefined;
  const address = (server.path ?? proxy.authorityOf(server)).replace('\0', '@');
  return guarded('a connection that is not recorded', () => report(run, 'address', address));
}

/** @param {string} target */
const claimPath = (target) => `/.dhp/local?${new URLSearchParams({ claimed: target })}`;

/**
 * Tells the sidecar that an adapter covers a database, so that its connections are no unrecorded use.
 * @param {string} target
 */
function claim(target) {
  if (claims.has(target) || claims.size >= REMEMBERED_MAX) return;
  claims.add(target);
  if (runs.hasServed()) proxy.askNow(claimPath(target));
}

/** Sends all claims to a sidecar that is new to this process. */
const sendClaims = () => Promise.all([...claims].map((target) => proxy.ask(claimPath(target))));

module.exports = { answersOf, beforeUse, beginRound, callers, claim, onMessage, report, sendClaims, temporary, temporaryRoot };
