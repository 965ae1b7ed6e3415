// Replaces functions, reads the stack, and patches packages as they are loaded. A patch that fails is left out.
'use strict';

const fs = require('node:fs');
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

/** Whether Node's loader has called a function. Other patches of the hook's may lie in between. */
function isCalledByLoader(above) {
  const files = allFrames(12, above).map((each) => each.getFileName() ?? '');
  return files.filter((each) => !each.startsWith(__dirname)).slice(0, 2).some((each) => each.startsWith('node:internal/modules/'));
}

const imports = [];
const COVERS = 'dhp-sidecar.covers';

/**
 * Edits the source of a package's ES module as Node reads it, because its exports cannot be replaced afterwards.
 * `edit` gets the source, and an expression for `cover`. It must keep the lines, and return any source that it does
 * not know unchanged. Node's loader names files by URL; a version that reads them in another way loads them as they are.
 */
function onImport(path, cover, edit) {
  if (imports.push({ path, cover, edit }) > 1) return;
  Object.defineProperty(process, Symbol.for(COVERS), { value: (index) => imports[index].cover });
  const read = (then) =>
    function readSource(original, args) {
      const content = apply(original, this, args);
      const index = args[0] instanceof URL ? imports.findIndex((each) => each.path.test(args[0].pathname)) : -1;
      if (index < 0 || !isCalledByLoader(readSource)) return content;
      const expression = `(globalThis.process?.[Symbol.for('${COVERS}')]?.(${index}) ?? ((same) => same))`;
      return then(content, (source) => guarded(`${args[0]}`, () => Buffer.from(imports[index].edit(`${source}`, expression))) ?? source);
    };
  wrap(fs, 'readFileSync', read((content, change) => change(content)));
  wrap(fs.promises, 'readFile', read((content, change) => content.then(change)));
}

/** Returns the value that Node keeps in an object under a symbol with this description. */
const hiddenIn = (object, name) =>
  object[Object.getOwnPropertySymbols(object).find((each) => each.description === name)];

module.exports = { guarded, replace, wrap, allFrames, stack, settles, onLoad, onImport, hiddenIn };
