// Reads one HTTP/1.1 request from the bytes that a client writes to its socket, and adds the run's headers.
'use strict';

const fresh = require('./fresh.cjs');
const { guarded } = require('../core/patching.cjs');

const NOTHING = Buffer.alloc(0);

class Request {
  method;
  target;
  /** By their names in lower case. Undefined until the head is complete. */
  headers;
  isComplete = false;
  /** The head's lines after the first. Undefined once they have been taken. */
  #lines;
  #version;
  /** The start of a head or of a chunk's line. */
  #partial = '';
  /** The bytes that the body or its current chunk still lacks. */
  #missing = 0;
  /** In a chunked body: 'size' or 'trailers'. */
  #nextLine;
  /** The body as it was written, and without the framing of its chunks. */
  #held = [];
  #content = [];
  #contentBytes = 0;

  /** Takes the bytes that belong to this request, and returns the rest. */
  read(bytes) {
    let rest = this.headers ? bytes : this.#readHead(bytes);
    const body = rest;
    while (this.headers && rest.length && !this.isComplete) {
      rest = this.#missing ? this.#readContent(rest) : this.#readLine(rest);
    }
    this.#held.push(body.subarray(0, body.length - rest.length));
    return rest;
  }

  #readHead(bytes) {
    const before = this.#partial.length;
    const found = bytes.indexOf('\r\n\r\n');
    this.#partial += bytes.toString('latin1', 0, found < 0 ? bytes.length : found + 4);
    const end = this.#partial.indexOf('\r\n\r\n');
    if (end < 0) return NOTHING;
    const [first, ...lines] = this.#partial.slice(0, end).split('\r\n');
    [, this.method, this.target, this.#version] = /^(\S*) ?(\S*)(.*)$/s.exec(first);
    [this.#lines, this.#partial] = [lines, ''];
    this.headers = Object.fromEntries(this.pairs.map(([name, value]) => [name.toLowerCase(), value]));
    if (/chunked/i.test(this.headers['transfer-encoding'])) this.#nextLine = 'size';
    else this.#missing = Math.max(parseInt(this.headers['content-length'], 10) || 0, 0);
    this.isComplete = !this.#nextLine && !this.#missing;
    return bytes.subarray(end + 4 - before);
  }

  #readContent(bytes) {
    const part = bytes.subarray(0, this.#missing);
    this.#missing -= part.length;
    this.#contentBytes += part.length;
    if (this.#lines) this.#content.push(part);
    this.isComplete = !this.#nextLine && !this.#missing;
    return bytes.subarray(part.length);
  }

  #readLine(bytes) {
    const end = bytes.indexOf('\n') + 1;
    this.#partial += bytes.toString('latin1', 0, end || bytes.length);
    if (!end) return NOTHING;
    const line = this.#partial.trim();
    this.#partial = '';
    if (this.#nextLine === 'trailers') this.isComplete = !line;
    else if (line && !(this.#missing = Math.max(parseInt(line, 16) || 0, 0))) this.#nextLine = 'trailers';
    return bytes.subarray(end);
  }

  /** The headers as they were written. */
  get pairs() {
    return this.#lines.map((line) => [line.split(':', 1)[0], line.slice(line.indexOf(':') + 1).trim()]);
  }

  /** Whether more of the body is needed to list its fresh values. The proxy would wait for all of it anyway. */
  get isShort() {
    return (
      Boolean(this.#lines) && !this.isComplete && !this.headers.expect && this.#contentBytes < fresh.BODY_BYTES_MAX
    );
  }

  /** Returns the bytes that have not been taken yet. With a run, the head names it, unless the agent has named another. */
  take(run, token) {
    const parts = this.#held;
    if (this.#lines) {
      const lines = [`${this.method} ${this.target}${this.#version}`, ...this.#lines];
      if (run && (this.headers['dhp-run'] ?? run.token) === run.token) {
        run.calls += 1;
        const list = () => fresh.header(run, this.target, Buffer.concat(this.#content), JSON.stringify(this.headers));
        const values = guarded('fresh values', list);
        if (!this.headers['dhp-run']) lines.push(`DHP-Run: ${token}`);
        if (values) lines.push(`DHP-Fresh: ${values}`);
      } else if (token && !this.headers['dhp-run']) lines.push(`DHP-Run: ${token}`); // a foreign request's
      parts.unshift(Buffer.from(`${lines.join('\r\n')}\r\n\r\n`, 'latin1'));
    }
    [this.#lines, this.#held, this.#content] = [undefined, [], []];
    return Buffer.concat(parts);
  }
}

module.exports = { Request };
