// Tells whether code that a run has started in the background may be a worker that serves other runs too.
//
// Such a worker inherits its starter's run, and the hook does not see every queue: a Set, Redis, a table. So the
// inherited run is in doubt unless a request's handler or a known library awaits the code. The doubt about one of the
// agent's own functions ends when two runs have calls from it in flight at once, since it then runs once per task.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');
const timers = require('node:timers');
const { guarded, replace, settles, stack, wrap } = require('./patching.cjs');
const runs = require('./runs.cjs');
const sources = require('./sources.cjs');

const { setImmediate } = timers; // an agent's test may replace the global one

const PLACES_MAX = 4096;
/** Servers, agent frameworks, HTTP clients and locks, by package or scope. What they start serves the run that called them. */
const KNOWN = new Set(
  `@a2a-js @ai-sdk @anthropic-ai @aws-sdk @fastify @genkit-ai @google @hono @koa @langchain @mastra @modelcontextprotocol
   @nestjs @openai @smithy @strands-agents agent-base ai axios body-parser express fastify follow-redirects gaxios genkit
   got hono koa ky langchain langsmith node-fetch openai p-retry raw-body redlock router stripe superagent undici`.split(/\s+/),
);
/** The place of code whose doubt never ends. */
const UNPROVABLE = 'unprovable';

/** A run, and the place of the background code that started the calling code. Within fetch(), also the verdict. */
const storage = new AsyncLocalStorage();
/** By place: its calls in flight. */
const calls = new Map();
const perTask = new Map();
/** How this process came by its run: 'own', 'background' or 'doubtful'. Undefined if it has inherited none. */
let trust;

/** The places of functions that have proved to be the AI SDK's, although a bundle does not say so. */
const bundledSdk = new Map();

const packageIn = (path) => /.*(?:^|\/)node_modules\/([^/]+)/.exec(path)?.[1];
const packageOf = (frame) => packageIn(frame.getFileName());
const isKnown = (frame) => KNOWN.has(packageOf(frame) ?? packageIn(guarded('a bundle', () => sources.moduleOf(frame))));
const placeOf = (frame) => `${frame.getFileName()}:${frame.getEnclosingLineNumber()}:${frame.getEnclosingColumnNumber()}`;

function remember(table, key, value) {
  if (table.size >= PLACES_MAX) table.clear();
  table.set(key, value);
  return value;
}

const headOf = (frame) => sources.around(frame, frame.getEnclosingLineNumber(), frame.getEnclosingColumnNumber());
const returnsItsCall = (frame) => /(\breturn\s+|=>\s*)[\w$.#]*$/.test(sources.around(frame, frame.getLineNumber(), frame.getColumnNumber())[0]);

/**
 * Whether a function serves one request: an executor, a server's handler, or the reader of a request's body. A handler
 * that returns its helper's promise leaves no frame, so a helper that is given the request and the response counts too.
 */
function isHandler(frame, isRoot) {
  const [before, head] = headOf(frame);
  if (/^[^(]*\(([\w$]+,\s*)*_?(req|request)\b[^,)]*,\s*_?(res|response|reply)\b/.test(head)) return true;
  if (runs.isInMiddleware() && /^[^(]*\([^)]*,\s*next\s*\)/.test(head)) return true; // a queue's worker may have a `next` too
  const listens = /(\b(req|request)\.on(ce)?\(['"]end['"],|\.on\(['"](request|stream)['"],|\bcreate\w*Server\(|\.setRequestHandler\([\w$.]+,)\s*$/;
  return isRoot && (frame.getFunctionName() === 'execute' || listens.test(before));
}

/** Whether a function may have inputs of its own for each task: it has parameters, or is an anonymous closure. */
const takesInputs = (frame) => !frame.getFunctionName() || !/^[^(]*\(\s*\)/.test(headOf(frame)[1]);

/** The heads of the functions that answer a request: a stream's producer, or one that is given the response. */
const ANSWERING = [/^(async\s*)?(function\s*)?\*/, /^[^(]*\(controller\b/, /^[^(]*\([^)]*,[^)]*\b_?(res|resp|response|reply)\b/];

/**
 * Whether the AI SDK's `streamText` roots a stack. A minified bundle keeps only the names of properties. The SDK
 * never lets its caller await `doStream`, so all functions above that call are its own. Another starts the tools.
 */
function isRootedBySdk(frames) {
  const [root, at] = [frames.at(-1), frames.findLastIndex((frame) => frame.getFunctionName() === 'doStream')];
  const askers = at < 0 ? [] : frames.slice(at + 1);
  if (askers.length && sources.near(askers[0]).includes('responseFormat')) {
    for (const frame of askers) remember(bundledSdk, placeOf(frame), true);
  }
  if (bundledSdk.has(placeOf(root))) return true;
  const runsTool = root.getFunctionName() === 'transform' && frames.some((frame) => frame.getFunctionName() === 'execute');
  return runsTool && sources.near(root).includes('toolCall');
}

/** Returns the place of the function that roots the calling code, unless a handler or a known library awaits it. */
function backgroundRoot(frames = stack(Infinity)) {
  const root = frames.findLast((frame) => packageOf(frame) !== 'standard-as-callback'); // it calls ioredis's callbacks
  const own = frames.findLast((frame) => !packageOf(frame));
  if (!root || isKnown(root) || (own && isHandler(own, own === root))) return undefined;
  if (own && runs.request() && ANSWERING.some((each) => each.test(headOf(own)[1]))) return undefined;
  if (own === root && isRootedBySdk(frames)) return undefined;
  return own === root && takesInputs(root) ? placeOf(root) : UNPROVABLE;
}

/** Returns the run or the open request that the calling code descends from. */
const ownerNow = () => runs.current() ?? (runs.request()?.isOpen ? runs.request() : null);

/** Returns the place of the background code that has started the calling code, if any. */
function inheritedPlace() {
  const { owner, place } = storage.getStore() ?? {};
  return owner === ownerNow() && !(runs.current() && perTask.has(place)) ? place : undefined;
}

const placeNow = (frames) => inheritedPlace() ?? (guarded('a stack', () => [backgroundRoot(frames)]) ?? [UNPROVABLE])[0];

/** Whether the parent process has settled the doubt about a run, so that no stack needs to be read. */
const isSettled = (run) => Boolean(trust && run.scope && trust !== 'background');

/** Returns whether the calling code may be working for another run than the one that it has inherited. */
function isInDoubt(known) {
  const [run, { owner, verdict } = {}] = [ownerNow(), storage.getStore()];
  if (!run || runs.isServing()) return false;
  if (isSettled(run)) return trust === 'doubtful';
  if (owner === run && verdict !== undefined) return verdict;
  const place = known === undefined ? placeNow() : known;
  if (!place || place === UNPROVABLE || !runs.current()) return Boolean(place);
  if ([...(calls.get(place) ?? [])].some((each) => each.owner !== run)) remember(perTask, place, true);
  return !perTask.has(place);
}

/** Returns the value of DHP-Run for a call that is being made now. */
const tokenOf = (run) => run.token + (isInDoubt() ? '?' : '');

/** Returns the token of the foreign request that awaits the calling code, or ''. */
const foreignToken = () => (runs.request()?.isOpen && !isInDoubt() ? runs.request().token : '');

/** Like `foreignToken`, but a promise within a fetch() whose verdict is still open. */
const foreignTokenWhenKnown = () => (runs.request() && storage.getStore()?.pending?.then(foreignToken)) || foreignToken();

/** The token for a use that is only reported. Drivers and streams make those from callbacks, which nothing awaits. */
const foreignTokenOfUse = () => (runs.request()?.hasClient && !inheritedPlace() ? runs.request().token : foreignToken());

/** Like `tokenOf`, but a promise within a fetch() whose verdict is still open. */
const tokenWhenKnown = (run) => storage.getStore()?.pending?.then(() => tokenOf(run)) ?? tokenOf(run);

/** Like `tokenOf`, for a call whose start the hook has not seen. */
const tokenOfUnseen = (run) => run.token + (isInDoubt(UNPROVABLE) ? '?' : '');

/** Calls fetch(), which makes its call later and from a stack of its own, with the doubt of the calling code. */
function withCurrentDoubt(fetch) {
  const run = ownerNow();
  if (!run || isSettled(run)) return fetch();
  const frames = guarded('a stack', () => stack(Infinity)) ?? [];
  const place = placeNow(frames) ?? null;
  const call = { owner: run, verdict: isInDoubt(place) };
  if (!call.verdict) return storage.run(call, fetch);
  let decide;
  if (!inheritedPlace()) call.pending = new Promise((resolve) => (decide = resolve));
  const answer = storage.run(call, fetch);
  const inFlight = runs.current() ? (calls.get(place) ?? remember(calls, place, new Set())).add(call) : new Set();
  const end = () => inFlight.delete(call);
  answer.then(end, end);

  // A function that was returned and not awaited joins its caller's stack only after some turns of the promise queue.
  async function lookAgain() {
    await new Promise((resolve) => setImmediate(resolve));
    guarded('a stack', () => {
      const [root, later] = [frames.at(-1), stack(Infinity)];
      const isJoined = returnsItsCall(root) || later.some((frame) => placeOf(frame) === placeOf(root));
      if (isJoined && later.length && !backgroundRoot(later)) call.verdict = false;
    });
    call.pending = undefined;
    decide();
    return await answer;
  }
  return decide ? lookAgain() : answer.then();
}

/** Returns a function that runs with the doubt of the calling code, for a library that calls it from another stack. */
function keepingDoubt(action) {
  const call = { owner: ownerNow(), verdict: isInDoubt() };
  return call.owner ? (...args) => storage.run(call, action, ...args) : action;
}

/** Sets how this process came by its run. */
function inherit(given) {
  trust = given;
}

/**
 * Sets a timer. Its callback is in doubt, unless a known library has set it for code that is not. Background code
 * that sleeps passes its doubt on to all that it starts afterwards, also through libraries that leave no stack.
 */
function setTimer(original, args) {
  const owner = ownerNow();
  const frames = owner && !isSettled(owner) && storage.getStore()?.verdict === undefined ? guarded('a stack', () => stack(Infinity)) : [];
  if (!frames?.length) return original.apply(this, args);
  const isSleep = typeof args[0] !== 'function' || guarded('a timer', () => settles(args[0]));
  const place = isSleep || isKnown(frames[0]) ? placeNow(frames) : UNPROVABLE;
  if (place && isSleep) storage.enterWith({ owner, place });
  if (!place || isSleep) return original.apply(this, args);
  return storage.run({ owner, place }, () => original.apply(this, args));
}

function install() {
  for (const name of ['setTimeout', 'setInterval']) {
    const isShared = globalThis[name] === timers[name];
    for (const owner of [timers, require('node:timers/promises')]) wrap(owner, name, setTimer);
    if (isShared) replace(globalThis, name, timers[name]);
    else wrap(globalThis, name, setTimer);
  }
}

module.exports = { isInDoubt, tokenOf, tokenWhenKnown, tokenOfUnseen, foreignToken, foreignTokenWhenKnown, foreignTokenOfUse, withCurrentDoubt, keepingDoubt, inherit, install };
