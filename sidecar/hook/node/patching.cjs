// Replaces functions, reads the stack, and patches packages as they are loaded. A patch that fails is left out.
'use strict';

const Module = require('node:module');
const { note } = require('./proxy.cjs');

const { apply } = Reflect;
const sourceOf = Function.prototype.toString;

/** Returns the result of `action`. If it throws, tells the sidecar and returns undefined. */
function guarded(what, action) {
  try {
    return action();
  } catch (error) {
    note(`the hook failed on ${what}, so calls may not be protected: ${error}`);
    return undefined;
  }
}

/** Sets a property, and keeps its attributes. One that was inherited is not enumerable. */
function replace(owner, name, value) {
  const { set, get, ...attributes } = Object.getOwnPropertyDescriptor(owner, name) ?? {
    writable: true,
    configurable: true,
  };
  if (set) owner[name] = value;
  else Object.defineProperty(owner, name, get ? { get: () => value } : { ...attributes, value });
}

/**
 * Replaces a function or method. The replacement gets the original and the arguments, and the same `this`.
 * As a proxy, the new function has the original's name, length and other properties.
 */
function wrap(owner, name, replacement) {
  replace(
    owner,
    name,
    new Proxy(owner[name], { apply: (original, self, args) => apply(replacement, self, [original, args]) }),
  );
}

let capture;

/**
 * Returns the frames of the calling code and of the functions that await it. They are read in a context of the
 * hook's own, because the program may have frozen `Error`, or may be formatting a stack itself.
 */
function allFrames(limit, above = allFrames) {
  capture ??= require('node:vm').runInNewContext(`
    Error.prepareStackTrace = (_, frames) => frames;
    ((Error) => (limit, above, holder = {}) => {
      Error.stackTraceLimit = limit;
      Error.captureStackTrace(holder, above);
      return holder.stack;
    })(Error)`);
  return capture(limit, above);
}

/** Returns those among the nearest frames that are neither Node's nor the hook's. */
function stack(limit, above = stack) {
  return allFrames(limit, above).filter((frame) => {
    const file = frame.getFileName() ?? 'node:';
    return !(file.startsWith('node:') || file.startsWith(__dirname));
  });
}

/** Whether a function is the `resolve` or `reject` of a promise. */
const settles = (item) =>
  typeof item === 'function' &&
  Object.getOwnPropertyDescriptor(item, 'name')?.value === '' &&
  apply(sourceOf, item, []).includes('[native code]');

const patches = [];

/**
 * Calls `patch` with the exports of a package's CommonJS file once it has run. It hooks a step before the run, since a
 * wrapper around the loader would be in the stack trace of every script that fails.
 */
function onLoad(directory, file, patch) {
  if (patches.push([`/node_modules/${directory}`, file, patch]) > 1) return;
  wrap(Module, '_nodeModulePaths', function (original, args) {
    for (const [end, name, action] of patches) {
      const loading = typeof args[0] === 'string' && args[0].endsWith(end) && Module._cache[`${args[0]}/${name}`];
      if (!loading || loading.loaded) continue;
      const set = (value) => {
        Object.defineProperty(loading, 'loaded', { value, writable: true });
        guarded(loading.id, () => action(loading.exports));
      };
      Object.defineProperty(loading, 'loaded', { get: () => false, set });
    }
    return apply(original, this, args);
  });
}

/** Returns the value that Node keeps in an object under a symbol with this description. */
const hiddenIn = (object, name) =>
  object[Object.getOwnPropertySymbols(object).find((each) => each.description === name)];

module.exports = { guarded, replace, wrap, allFrames, stack, settles, onLoad, hiddenIn };
