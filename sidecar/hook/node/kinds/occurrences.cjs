// Finds the draws that are replayed only if they occur in a call or an output: secrets, and those of libraries.
'use strict';

const fresh = require('./fresh.cjs');

/** A secret occurs where this many of its first characters do, because programs often cut a token. */
const PREFIX = 8;
/** The sidecar recognises a replayed secret by this many characters. */
const START = 12;
/** A longer draw may be a pool that other tasks draw from, so all of it must occur. */
const CUT_BYTES_MAX = 64;
/** Single digits of one line occur where this many of them follow each other. */
const WINDOW = 4;

function contentsOf(value) {
  if (Object(value) !== value) return [];
  return Object.entries(value).flatMap(([name, each]) => (/^(parts|metadata)$/.test(name) ? [each] : contentsOf(each)));
}

/** A part of the agent's response to the sidecar. */
class Output {
  #text;
  #content;
  #taskIds;

  constructor(data) {
    this.#text = typeof data === 'string' ? data : Buffer.from(data.buffer, data.byteOffset, data.length).toString();
  }

  /** Whether it asks the client something. */
  get isQuestion() {
    return (this.asks ??= /input[-_]required/i.test(this.#text));
  }

  /** Its parts and metadata, without the ids and times of messages and tasks; all of it if it is cut. */
  get content() {
    if (this.#content !== undefined) return this.#content;
    let text = this.#text;
    try {
      text = JSON.stringify(contentsOf((text.match(/(?<=^data:).*$/gm) ?? [text]).map((each) => JSON.parse(each))));
    } catch {
      // it is not whole JSON
    }
    return (this.#content = fresh.decoded('', Buffer.from(text)));
  }

  /** Whether an id only names a message, an artifact or a task. A re-run's may have another name. */
  hasOnlyAsAddress(id) {
    return this.#text.includes(id) && !this.content.includes(id.slice(0, 6));
  }

  /** The ids that may be those of a task or its context. */
  get taskIds() {
    return (this.#taskIds ??= [...this.#text.matchAll(/"(?:id|taskId|contextId)":"([^"]*)"/g)].map(([, id]) => id));
  }
}

/** Returns the texts in which programs send a secret: a number, or a typed array. */
function formsOf({ result }) {
  if (typeof result === 'number') return [String(result)];
  const bytes = Buffer.from(result.buffer, result.byteOffset, result.byteLength);
  const coded = ['hex', 'base64', 'base64url'].map((each) => bytes.toString(each).replace(/=+$/, ''));
  const numbers = result.BYTES_PER_ELEMENT >= 4 && result.length === 1 ? [10, 16, 36].map((each) => result[0].toString(each)) : [];
  return [...coded, coded[0].toUpperCase(), ...numbers];
}

/** Returns the forms of a secret that occur, as far as they do. A raw one is ''. */
function foundIn(secret, text, headers, body) {
  const { result } = secret;
  const isRaw = result.byteLength >= PREFIX && body.includes(Buffer.from(result.buffer, result.byteOffset, result.byteLength));
  const found = isRaw ? [''] : [];
  for (const form of secret.forms) {
    if (form.length < PREFIX) {
      const whole = () => new RegExp(`(?<![^\\W_])0*${form.replace(/\W/g, '\\$&')}(?![^\\W_])`).test(text);
      if (text.includes(form) && (form.length >= WINDOW || whole())) found.push(form);
      continue;
    }
    for (const each of [text, headers]) {
      const at = each.indexOf(result.byteLength > CUT_BYTES_MAX ? form : form.slice(0, PREFIX));
      let length = 0;
      while (at >= 0 && length < form.length && each[at + length] === form[length]) length += 1;
      if (length) found.push(form.slice(0, length));
    }
  }
  return found;
}

/** Yields the codes that a line has drawn digit by digit, and that occur. */
function* spelled(line, text) {
  for (let start = 0; start < line.length; ) {
    let [end, word] = [start, ''];
    while (end < line.length && text.includes(word + line[end].forms[0])) word += line[end++].forms[0];
    const isFound = end - start >= Math.min(WINDOW, line.length);
    if (isFound) yield [line.slice(start, end), [word]];
    start = isFound ? end : start + 1;
  }
}

/** Returns a report's members `secrets` and `texts` for the secrets that occur, and their whole texts. */
function secretsIn(secrets, text, headers, body) {
  const [entropy, starts, texts, lines] = [new Map(), new Map(), new Set(), []];
  for (const each of secrets) {
    each.forms ??= formsOf(each);
    if (lines.at(-1)?.[0].line === each.line) lines.at(-1).push(each);
    else lines.push([each]);
  }
  for (const line of lines) {
    const isSpelled = line.length > 1 && line.every(({ forms }) => forms.length === 1 && forms[0].length === 1);
    const found = isSpelled ? spelled(line, text + headers) : line.map((each) => [[each], foundIn(each, text, headers, body)]);
    for (const [members, forms] of found) {
      for (const each of forms.filter(Boolean)) texts.add(each);
      const long = [...new Set(forms.filter((each) => each.length >= PREFIX).map((each) => each.slice(0, START)))];
      for (const each of forms.length ? members.filter(({ isShared }) => !isShared) : []) {
        entropy.set(each.key, each.entropy);
        if (long.length) starts.set(each.key, long);
      }
    }
  }
  return [{ secrets: entropy, texts: starts }, [...texts]];
}

/** Returns the libraries' draws that are rendered as these texts, by key. */
function sourcesOf(sources, texts) {
  const numberOf = (text) => (text.includes('.') ? Math.round(text * 1000) : Number(text));
  return new Map(texts.flatMap((text) => sources.get(text) ?? sources.get(numberOf(text)) ?? []));
}

/** Returns the libraries' ids, random numbers and clock readings in a question, by key. Its answer will name them. */
function inQuestion(run, sources, text) {
  const isNew = ([, id]) => !run.given.has(id) && !run.ownIds.has(id);
  const formsOfDraw = (value) => {
    if (typeof value === 'string') return value.length >= 2 * PREFIX ? [value] : [];
    return value < 1 ? [10, 16, 36].map((base) => value.toString(base).slice(2, 8)) : [value.toString(36)];
  };
  const occurs = ([value]) => formsOfDraw(value).some((each) => each.length >= 6 && text.includes(each));
  const draws = [...sources].filter(occurs).flatMap(([, each]) => each);
  return [...fresh.idsIn(text, run).filter(isNew), ...draws, ...sourcesOf(sources, fresh.readingsIn(text, run))];
}

module.exports = { Output, secretsIn, sourcesOf, inQuestion };
