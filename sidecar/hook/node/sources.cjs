// Reads the source around a position in a script's file. It decodes only that part, since a bundle may be very large.
'use strict';

const { isAscii } = require('node:buffer');
const { readFileSync, statSync } = require('node:fs');

const [FILES_MAX, TEXTS_MAX] = [64, 4096];
const BLOCK_BYTES = 1 << 15;
const [BEFORE, AFTER] = [80, 200];
const STARTED_MS = Date.now() - process.uptime() * 1000;

class Source {
  #file;
  #bytes;
  /** The start of each block that has been measured: in bytes, and in the UTF-16 units that V8 counts. */
  #blocks = [[0, 0]];
  #texts = new Map();

  constructor(file) {
    const { size, ctimeMs } = statSync(file);
    [this.#file, this.size, this.isAsLoaded] = [file, size, ctimeMs < STARTED_MS];
  }

  get bytes() {
    return (this.#bytes ??= readFileSync(this.#file));
  }

  /** Returns the end of the block that begins at a byte, in both measures. */
  #endOf([byte, unit]) {
    const { bytes } = this;
    let end = Math.min(byte + BLOCK_BYTES, bytes.length);
    while ((bytes[end] & 0xc0) === 0x80) end += 1;
    const block = bytes.subarray(byte, end);
    return [end, unit + (isAscii?.(block) ? block.length : block.toString().length)];
  }

  /** Returns the byte at one of V8's positions. */
  byteAt(position) {
    const blocks = this.#blocks;
    while (blocks.at(-1)[1] <= position && blocks.at(-1)[0] < this.bytes.length)
      blocks.push(this.#endOf(blocks.at(-1)));
    const [byte, unit] = blocks.findLast((each) => each[1] <= position);
    return (
      byte + Buffer.byteLength(this.bytes.toString('utf8', byte, byte + BLOCK_BYTES + 4).slice(0, position - unit))
    );
  }

  /** Returns the position of a line and column at or before a frame's call. */
  #positionOf(frame, line, column) {
    const lineStart = frame.getPosition() - frame.getColumnNumber() + 1;
    const end = this.byteAt(lineStart);
    let start = end;
    for (let each = frame.getLineNumber(); each > line && start > 0; each -= 1) {
      start = start < 2 ? 0 : this.bytes.lastIndexOf(10, start - 2) + 1;
    }
    return lineStart - this.bytes.toString('utf8', start, end).length + column - 1;
  }

  around(frame, line, column) {
    const key = `${line}:${column}`;
    if (!this.#texts.has(key)) {
      if (this.#texts.size >= TEXTS_MAX) this.#texts.clear();
      const at = this.byteAt(Math.max(this.#positionOf(frame, line, column), 0));
      const [before, after] = [
        this.bytes.toString('utf8', Math.max(at - BEFORE, 0), at),
        this.bytes.toString('utf8', at, at + AFTER),
      ];
      this.#texts.set(key, [before.split('\n').at(-1), after.split('\n')[0]]);
    }
    return this.#texts.get(key);
  }
}

const files = new Map();

function fileOf(frame) {
  const name = frame.getFileName();
  return name.startsWith('file:') ? decodeURIComponent(new URL(name).pathname) : name;
}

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

module.exports = { fileOf, of, around };
