// @ts-check
// Covers the agent's own timers, and the sleeps of its libraries. A library's other timers keep real time.
'use strict';

const { createHook } = require('node:async_hooks');
const timers = require('node:timers');
const promises = require('node:timers/promises');
const { askerOf } = require('../kinds/askers.cjs');
const { withDraws } = require('../kinds/draws.cjs');
const { SHORTEST_MS, followTimer } = require('../kinds/waits.cjs');
const { allFrames, replace, settles, wrap } = require('../core/patching.cjs');
const runs = require('../core/runs.cjs');
const sites = require('../kinds/sites.cjs');

/** A helper's executor, the helper, and its caller. */
const SITE_FRAMES = 3;

/** @type {any} */
let newest;
const timerWatch = createHook({
  init(_id, type, _trigger, resource) {
    if (type === 'Timeout') newest = resource;
  },
});

/**
 * Returns the site of a timer that the caller of `above` sets, or '' if that timer keeps real time.
 * @param {any} draws @param {any} above @param {boolean} isSleep
 */
function siteOf(draws, above, isSleep) {
  const { frames = [], isOwn } = askerOf(above) ?? {};
  if (!frames.length) return '';
  const isInExecutor = allFrames(4, above).some((/** @type {any} */ each) => each.getFunctionName() === 'Promise');
  if (!(isOwn || isSleep || isInExecutor)) return '';
  /** @type {any[]} */
  const callers = frames.slice(0, isInExecutor ? SITE_FRAMES : 1);
  if (isOwn) return [isSleep ? 'sleep' : 'timer', ...callers.map((each) => sites.siteOf(each).slice(-6))].join('.');
  callers.forEach((each) => draws.noteWaiter(each));
  return [frames[0].getFileName().replace(/^.*\//, ''), ...callers.map((each) => each.getLineNumber())].join('.');
}

/**
 * Returns the replacement of a function that sets a timer, whose length is the argument at `index`.
 * With `hidesTimer`, it returns a promise or a signal.
 * @param {number} index @param {{ isSleep?: boolean, hidesTimer?: boolean }} options
 */
function covering(index, { isSleep = false, hidesTimer = false } = {}) {
  /** @this {unknown} @param {Function} original @param {any[]} args */
  return function set(original, args) {
    const run = runs.current();
    const lengthMs = Object(args[index]) === args[index] ? 0 : Number(args[index]?.toString());
    const counts = run && (lengthMs >= SHORTEST_MS || (run.draws?.waits?.mayShorten ?? run.draws?.longestWaitMs));
    const site = counts && withDraws((/** @type {any} */ draws) => siteOf(draws, set, isSleep || settles(args[0])));
    if (!site) return original.apply(this, args);
    let result;
    try {
      newest = undefined;
      if (hidesTimer) timerWatch.enable();
      result = original.apply(this, args);
    } finally {
      if (hidesTimer) timerWatch.disable();
    }
    const timer = hidesTimer ? newest : result;
    if (timer?._onTimeout) withDraws((/** @type {any} */ draws) => followTimer(draws, timer, site));
    return result;
  };
}

function install() {
  /** @type {Record<string, any>[]} */
  const [shared, own] = [globalThis, timers];
  for (const name of ['setTimeout', 'setInterval']) {
    const isShared = shared[name] === own[name];
    wrap(own, name, covering(1));
    if (isShared) replace(shared, name, own[name]);
  }
  const sleeping = covering(0, { isSleep: true, hidesTimer: true });
  wrap(promises, 'setTimeout', sleeping);
  wrap(Object.getPrototypeOf(promises.scheduler), 'wait', sleeping);
  const getter = Object.getOwnPropertyDescriptor(globalThis, 'AbortSignal') ?? {}; // a first use replaces it
  wrap(AbortSignal, 'timeout', covering(0, { hidesTimer: true }));
  Object.defineProperty(globalThis, 'AbortSignal', getter);
}

module.exports = { install };
