// Replaces functions, reads the stack, and patches packages as they are loaded. See `adapt` for one that fails.
'use strict';

const fs = require('node:fs');
const Module = require('node:module');
const { dirname } = require('node:path');
const { note } = require('./proxy.cjs');

/** The directory of the hook's files, by which its own frames are known. */
const HOOK = dirname(__dirname);
const RESULTS_MAX = 4096;
const { apply } = Reflect;
const sourceOf = Function.prototype.toString;

/** Tells the sidecar of an error in the hook's own work. */
const noteFailure = (what, error) => note(`the hook failed on ${what}, so calls may not be protected: ${error}`, error);

/** Returns the result of `action`. If it throws, tells the sidecar and returns undefined. */
function guarded(what, action) {
  try {
    return action();
  } catch (error) {
    noteFailure(what, error);
    return undefined;
  }
}

/** Returns a function of one text that remembers its results. Every draw asks about the same few files and sites. */
function memoized(action) {
  const results = new Map();
  return (text) => {
    const known = results.get(text);
    if (known !== undefined || results.has(text)) return known;
    if (results.size >= RESULTS_MAX) results.clear();
    return results.set(text, action(text)).get(text);
  };
}

/** The libraries that their adapters do not fit. `presence` reports them, and sets `onAdded`. */
const unsupported = { names: new Set(), onAdded() {} };
/** The functions that put back each member which the adapter at work has replaced. */
let undo;

/**
 * Runs the adapter of a library, and returns its result. If it throws, all that it has replaced is put back, and the
 * library counts as an unrecorded use. An adapter checks with `need` what its replacements will use.
 */
function adapt(name, adapter) {
  const outer = undo;
  undo = [];
  try {
    return adapter();
  } catch (error) {
    for (const each of undo.reverse()) guarded(name, each);
    note(`this version of ${name} is not supported, so its use is not recorded: ${error}`, error);
    unsupported.names.add(name);
    guarded(name, unsupported.onAdded);
    return undefined;
  } finally {
    undo = outer;
  }
}

/** Whether the source of a class, or of one that it extends, sets a member of its instances. */
function assigns(kind, name) {
  if (typeof kind !== 'function' || !kind.prototype) return false;
  const methods = Object.values(Object.getOwnPropertyDescriptors(kind.prototype)).map((each) => each.value);
  const assignment = new RegExp(`(\\b(this|self)\\.|^\\s*)${name}\\s*=(?!=)`, 'm');
  const isIn = (each) => typeof each === 'function' && assignment.test(apply(sourceOf, each, []));
  return [kind, ...methods].some(isIn) || assigns(Object.getPrototypeOf(kind), name);
}

/** Throws unless an object, or the instances of a class, have these members. */
function need(owner, ...names) {
  const missing = names.find((name) => !(name in (owner.prototype ?? owner) || assigns(owner, name)));
  if (missing) throw new TypeError(`${missing} is missing`);
}

/** Sets a property, and keeps its attributes. One that was inherited is not enumerable. */
function replace(owner, name, value) {
  const before = Object.getOwnPropertyDescriptor(owner, name);
  const { set, get, ...attributes } = before ?? { writable: true, configurable: true };
  const old = set && undo && owner[name];
  if (set) owner[name] = value;
  else Object.defineProperty(owner, name, get ? { get: () => value } : { ...attributes, value });
  if (set) undo?.push(() => (owner[name] = old));
  else undo?.push(() => (before ? Object.defineProperty(owner, name, before) : delete owner[name]));
}

/**
 * Replaces a function or method. The replacement gets the original and the arguments, and the same `this`.
 * As a proxy, the new function has the original's name, length and other properties.
 */
function wrap(owner, name, replacement) {
  if (typeof owner[name] !== 'function') throw new TypeError(`${String(name)} is no function`);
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
 * The frames that `above` hides cost as much as the others, so a frequent caller should have few of them.
 */
function allFrames(limit, above = allFrames) {
  // Without that constant, which older versions lack, each read of the context's `Error` is intercepted.
  capture ??= require('node:vm').runInNewContext(`
    Error.prepareStackTrace = (_, frames) => frames;
    ((Error) => (limit, above, holder = {}) => {
      Error.stackTraceLimit = limit;
      Error.captureStackTrace(holder, above);
      return holder.stack;
    })(Error)`, require('node:vm').constants?.DONT_CONTEXTIFY);
  return capture(limit, above);
}

/** Returns those among the nearest frames that are neither Node's nor the hook's. */
function stack(limit, above = stack) {
  return allFrames(limit, above).filter((frame) => {
    const file = frame.getFileName() ?? 'node:';
    return !(file.startsWith('node:') || file.startsWith(HOOK));
  });
}

/** Whether a function is the `resolve` or `reject` of a promise. */
const settles = (item) =>
  typeof item === 'function' &&
  Object.getOwnPropertyDescriptor(item, 'name')?.value === '' &&
  apply(sourceOf, item, []).includes('[native code]');

const patches = [];
const packageOf = (path) => /.*\/node_modules\/((@[^/]+\/)?[^/]+)/.exec(path)[1];

/**
 * Calls `patch` with the exports of a package's CommonJS file, and its module, once it has run. It hooks a step before
 * the run, since a wrapper around the loader would be in the stack trace of every script that fails.
 */
function onLoad(directory, file, patch) {
  if (patches.push([`/node_modules/${directory}`, file, patch]) > 1) return;
  wrap(Module, '_nodeModulePaths', function (original, args) {
    for (const [end, name, action] of patches) {
      const loading = typeof args[0] === 'string' && args[0].endsWith(end) && Module._cache[`${args[0]}/${name}`];
      if (!loading || loading.loaded) continue;
      const set = (value) => {
        Object.defineProperty(loading, 'loaded', { value, writable: true });
        adapt(packageOf(end), () => action(loading.exports, loading));
      };
      Object.defineProperty(loading, 'loaded', { get: () => false, set });
    }
    return apply(original, this, args);
  });
}

/** Whether Node's loader has called a function. Other patches of the hook's may lie in between. */
function isCalledByLoader(above) {
  const files = allFrames(12, above).map((each) => each.getFileName() ?? '');
  return files.filter((each) => !each.startsWith(HOOK)).slice(0, 2).some((each) => each.startsWith('node:internal/modules/'));
}

const imports = [];
/** By file: the source that Node has been given in its place. */
const edited = new Map();
const COVERS = 'dhp-sidecar.covers';

/**
 * Edits the source of a package's ES module as Node reads it, because its exports cannot be replaced afterwards.
 * `edit` gets the source, and an expression for `cover`. It must keep the lines, and return any source that it does
 * not know unchanged. Node's loader names files by URL; a version that reads them in another way loads them as they are.
 * With `alsoRequired`, a CommonJS file is edited too.
 */
function onImport(path, cover, edit, alsoRequired = false) {
  if (imports.push({ path, cover, edit, alsoRequired }) > 1) return;
  Object.defineProperty(process, Symbol.for(COVERS), { value: (index) => imports[index].cover });
  const read = (then) =>
    function readSource(original, args) {
      const content = apply(original, this, args);
      const isRequired = typeof args[0] === 'string' && typeof content === 'string';
      const file = isRequired ? args[0] : args[0] instanceof URL && args[0].pathname;
      const index = file ? imports.findIndex((each) => (each.alsoRequired || !isRequired) && each.path.test(file)) : -1;
      if (index < 0 || !isCalledByLoader(readSource)) return content;
      const expression = `(globalThis.process?.[Symbol.for('${COVERS}')]?.(${index}) ?? ((same) => same))`;
      const asRead = isRequired ? String : Buffer.from;
      const change = (source) => asRead(edited.set(file, imports[index].edit(`${source}`, expression)).get(file));
      return then(content, (source) => guarded(file, () => change(source)) ?? source);
    };
  wrap(fs, 'readFileSync', read((content, change) => change(content)));
  wrap(fs.promises, 'readFile', read((content, change) => content.then(change)));
}

/** Returns the value that Node keeps in an object under a symbol with this description. */
const hiddenIn = (object, name) =>
  object[Object.getOwnPropertySymbols(object).find((each) => each.description === name)];

module.exports = { HOOK, guarded, noteFailure, memoized, adapt, need, unsupported, replace, wrap, allFrames, stack, settles, onLoad, onImport, edited, hiddenIn };
