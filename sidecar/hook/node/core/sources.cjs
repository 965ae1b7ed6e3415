// Reads the source around a position in a script's file. It keeps only that part, since a bundle may be very large.
'use strict';

const { isAscii } = require('node:buffer');
const { closeSync, openSync, readSync, statSync } = require('node:fs');
const { memoized } = require('./patching.cjs');

const [FILES_MAX, TEXTS_MAX] = [64, 4096];
const BLOCK_BYTES = 1 << 16;
const [BEFORE, AFTER] = [80, 200];
const NEAR_BYTES = 512;
const LARGE_BYTES = 1 << 20;
/** esbuild, Bun and Rolldown put such a line before each module of a bundle. */
const MODULE = /^\/\/(?:#region)? (\S+\.[cm]?[jt]sx?)$/gm;
const STARTED_MS = Date.now() - process.uptime() * 1000;

class Source {
  #file;
  /** The start of each block that has been measured: in bytes, and in the UTF-16 units that V8 counts. */
  #blocks = [[0, 0]];
  #texts = new Map();
  #modules = new Map();

  constructor(file) {
    [this.#file, this.size] = [file, statSync(file).size];
  }

  /** Whether the file is older than this process. */
  get isAsLoaded() {
    return statSync(this.#file, { throwIfNoEntry: false })?.ctimeMs < STARTED_MS;
  }

  #withFile(action) {
    const file = openSync(this.#file, 'r');
    try {
      return action((buffer, start) => buffer.subarray(0, readSync(file, buffer, 0, buffer.length, start)));
    } finally {
      closeSync(file);
    }
  }

  bytes(start, end) {
    return this.#withFile((read) => read(Buffer.allocUnsafe(end - Math.max(start, 0)), Math.max(start, 0)));
  }

  /** Returns the byte at one of V8's positions. */
  byteAt(position) {
    return this.#withFile((read) => {
      const [blocks, buffer] = [this.#blocks, Buffer.allocUnsafe(BLOCK_BYTES + 4)];
      for (let [byte, unit] = blocks.at(-1), block; unit <= position && (block = read(buffer, byte)).length;) {
        let end = Math.min(BLOCK_BYTES, block.length);
        while ((block[end] & 0xc0) === 0x80) end += 1; // within a character
        byte += end;
        unit += isAscii?.(block) ? end : block.toString('utf8', 0, end).length;
        blocks.push([byte, unit]);
      }
      const [byte, unit] = blocks.findLast((each) => each[1] <= position);
      return byte + Buffer.byteLength(`${read(buffer, byte)}`.slice(0, position - unit));
    });
  }

  /** Returns the position of a line and column at or before a frame's call. */
  #positionOf(frame, line, column) {
    const [lineStart, count] = [frame.getPosition() - frame.getColumnNumber() + 1, frame.getLineNumber() - line];
    if (count < 1) return lineStart + column - 1;
    const end = this.byteAt(lineStart);
    for (let size = 100 * count; ; size *= 4) {
      const lines = `${this.bytes(end - size, end)}`.split('\n');
      if (lines.length > count + 1 || size >= end)
        return lineStart - lines.slice(-count - 1).join('\n').length + column - 1;
    }
  }

  /** Returns the module that a position of a bundle comes from; '' in any other script, unless that is large. */
  moduleAt(position) {
    if (this.#modules.size >= TEXTS_MAX) this.#modules.clear();
    if (!this.#modules.has(position)) this.#modules.set(position, this.#findModule(position));
    return this.#modules.get(position);
  }

  #findModule(position) {
    const lastIn = (start, end) => [...this.bytes(start, end).toString('latin1').matchAll(MODULE)].at(-1)?.[1];
    this.isBundle ??= Boolean(lastIn(0, BLOCK_BYTES));
    for (let end = this.isBundle ? this.byteAt(position) : 0; end > 0; end -= BLOCK_BYTES) {
      const found = lastIn(end - BLOCK_BYTES - AFTER, end);
      if (found) return found;
    }
    return this.size > LARGE_BYTES ? undefined : '';
  }

  around(frame, line, column) {
    const key = `${line}:${column}`;
    if (!this.#texts.has(key)) {
      if (this.#texts.size >= TEXTS_MAX) this.#texts.clear();
      const at = this.byteAt(Math.max(this.#positionOf(frame, line, column), 0));
      const [before, after] = [`${this.bytes(at - BEFORE, at)}`, `${this.bytes(at, at + AFTER)}`];
      this.#texts.set(key, [before.split('\n').at(-1), after.split('\n')[0]]);
    }
    return this.#texts.get(key);
  }
}

const files = new Map();

const pathOf = memoized((name) => (name.startsWith('file:') ? decodeURIComponent(new URL(name).pathname) : name));
const fileOf = (frame) => pathOf(frame.getFileName());

/** Returns the source of a frame's file, or undefined if there is no such file. */
function of(frame) {
  const name = frame.getFileName();
  if (!files.has(name)) {
    if (files.size >= FILES_MAX) files.clear();
    try {
      files.set(name, new Source(fileOf(frame)));
    } catch {
      files.set(name, undefined);
    }
  }
  return files.get(name);
}

/** Returns the text of a line before and after a column at or before a frame's call, or empty texts. */
function around(frame, line, column) {
  try {
    return of(frame).around(frame, line, column);
  } catch {
    return ['', ''];
  }
}

/** Returns the text on both sides of a frame's call, or ''. */
function near(frame) {
  const source = of(frame);
  const at = source?.byteAt(frame.getPosition());
  return source ? `${source.bytes(at - NEAR_BYTES, at + NEAR_BYTES)}` : '';
}

/** Returns the path of the bundled module with a frame's code, '' if it is not bundled, or undefined if unknown. */
function moduleOf(frame) {
  const source = of(frame);
  return source ? source.moduleAt(frame.getPosition()) : '';
}

module.exports = { fileOf, of, around, near, moduleOf };
