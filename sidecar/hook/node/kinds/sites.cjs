// Names a call site by its file, its function and its statement, so that other edits do not rename it.
//
// Node has no public parser, so statements are found from tokens. Statements that look equal to this reader are told
// apart by their order. Their names also cover their whole functions, so an edit there renames them all.
// A large script, such as a bundle, would take seconds to read in this way. There the text around a call names it.
'use strict';

const { createHash } = require('node:crypto');
const { existsSync, readFileSync } = require('node:fs');
const path = require('node:path');
const { edited, guarded, memoized } = require('../core/patching.cjs');
const { note } = require('../core/proxy.cjs');
const sources = require('../core/sources.cjs');

const SCRIPTS_MAX = 16;
const PARSED_BYTES_MAX = 1 << 20;
const EXCERPT_BYTES = 200;
const SPACE = /(?:\s+|\/\/.*|\/\*[^]*?\*\/)*/y;
const TOKEN = /[\w$#\u0080-\uffff]+|"(?:\\[^]|[^"\\\n])*"|'(?:\\[^]|[^'\\\n])*'|=>|\+\+|--|[^]/y;
const PATTERN = /\/(?:\\.|\[(?:\\.|[^\]\\\n])*\]|[^/\\\n[])+\/\w*/y;
const TEMPLATE = /[`}](?:\\[^]|\$(?!\{)|[^`\\$])*(?:`|\$\{)/y;
const WORD = /^[\w$#\u0080-\uffff]/;
const OPERATOR = /^(in|of|instanceof|typeof|void|delete|new|await|yield|return|throw|case|else|extends|const|let|var)$/;
const CONTROL = /^(if|else|for|while|do|try|catch|finally|switch|case|default|\{)$/;
/** By its first token, the last one of a head, which is a statement apart from its body. */
const HEADS = new Map(
  Object.entries({ if: ')', for: ')', while: ')', case: ':', default: ':', else: 'else', do: 'do' }),
);
/** Formatters and linters add and remove these. */
const STYLE = new Set(['(', ')', ',', ';', 'const', 'let', 'var', 'async', 'export']);

/** Returns the names of the known sites in a file with a hash, by position. */
const sitesIn = memoized(() => memoized(() => new Map()));
const scripts = new Map();
const sha256 = (text) => createHash('sha256').update(text).digest('hex');

/** A full table drops the entry that was used longest ago. */
function cached(table, size, key, make) {
  const value = table.has(key) ? table.get(key) : make();
  if (!table.delete(key) && table.size >= size) table.delete(table.keys().next().value);
  table.set(key, value);
  return value;
}

/** Returns the text that V8 runs. The file has another if it was edited since, or if a loader has compiled it. */
function sourceOf(file, hash) {
  try {
    const text = edited.get(file) ?? readFileSync(file, 'utf8');
    if (sha256(text) === hash) return text;
  } catch {
    // the debugger has it
  }
  let session;
  try {
    let [scriptId, source] = [undefined, ''];
    session = new (require('node:inspector').Session)();
    session.connect(); // within this thread, so it opens no port and answers at once
    session.on('Debugger.scriptParsed', ({ params }) => params.hash === hash && ({ scriptId } = params));
    session.post('Debugger.enable');
    session.post('Debugger.getScriptSource', { scriptId }, (_, result) => (source = result?.scriptSource ?? ''));
    if (source) return source;
  } catch {
    // this build of Node has none
  } finally {
    session?.disconnect();
  }
  note(`${file} is not the running code's source, so its ids are known by their positions`);
  return '';
}

const endsValue = (text) => (WORD.test(text) ? !OPERATOR.test(text) : /^([)\]}]|\+\+|--|["'/].+|.*`)$/s.test(text));
const isOperand = (text) => WORD.test(text) && !/^(in|of|instanceof|extends)$/.test(text);
const isQuoted = (text) => text[0] === '"' || text[0] === "'";

/** Yields each token with its offset, and with whether a line break ends the statement before it. */
function* tokensOf(source) {
  const braces = [];
  let [at, last] = [0, ';'];
  const take = (pattern) => {
    pattern.lastIndex = at;
    return pattern.test(source) ? source.slice(at, pattern.lastIndex) : '';
  };
  for (;;) {
    const space = take(SPACE);
    if ((at += space.length) >= source.length) return;
    const first = source[at];
    const isTemplate = first === '`' || (first === '}' && braces.pop() === '${');
    const text = (isTemplate && take(TEMPLATE)) || (first === '/' && !endsValue(last) && take(PATTERN)) || take(TOKEN);
    if (text === '{' || (isTemplate && text.endsWith('${'))) braces.push(text.slice(-2));
    const begins = space.includes('\n') && (last === 'return' || (isOperand(text) && endsValue(last)));
    yield { text, at, begins, last };
    at += text.length;
    last = text;
  }
}

/** Returns a script's words, and its statements. A statement's `own` words leave out those of its blocks. */
function parse(source) {
  const [words, statements, outer] = [[], [], []];
  let block = { scope: '', holder: undefined };
  let statement;
  const end = () => {
    if (statement) statement.to = words.length;
    statement = undefined;
  };
  for (const { text, at, begins, last } of tokensOf(source)) {
    const isOutermost = !statement?.open.length;
    if (isOutermost && (begins || text === ';' || text === '}')) end();
    if (text === '}' && !statement && outer.length) {
      words.push({ text, at });
      const { endsStatement } = block;
      [block, statement] = outer.pop();
      if (endsStatement) end();
      continue;
    }
    if (!statement && text === ';') continue;
    if (!statement) {
      statement = { scope: block.scope, holder: block.holder, first: text, from: words.length, own: [], open: [] };
      statements.push(statement);
    }
    const { own, open } = statement;
    const word = { text: isQuoted(text) && text.length > 1 ? text.slice(1, -1).replace(/\\(["'])/g, '$1') : text, at };
    const isClass = text === '{' && !open.length && own.some((each) => each.text === 'class');
    if (text === '{' && (isClass || /^(\)|=>)$/.test(last) || (!open.length && CONTROL.test(own.length ? last : text)))) {
      // A function is known by the first words of its statement, and by the properties that lead to it.
      const isControl = !open.length && CONTROL.test(statement.first);
      const names = [...own.slice(0, statement.named), ...open.map((each) => each.property)].map((each) => each?.text);
      const inner = isControl ? block : { scope: `${block.scope}/${names.filter(Boolean)}`, holder: statement };
      outer.push([block, statement]);
      words.push(word);
      [block, statement] = [{ ...inner, endsStatement: !open.length && last !== '=>' }, undefined];
      continue;
    }
    const [isStyle, opens] = [STYLE.has(text), text === '(' || text === '{' || text === '['];
    if (!isStyle) words[words.length] = own[own.length] = word; // array.cjs makes push() slow
    if (opens || text === '=' || text === '=>') statement.named ??= own.length - Number(text !== '(');
    if (last === '(' && isQuoted(text) && statement.named === own.length - 1) statement.named += 1;
    if (open.at(-1)?.text === '{') {
      if (text === ',') open.at(-1).property = undefined;
      else if (!isStyle) open.at(-1).property ??= word;
    }
    if (opens) open.push({ text });
    else if (text === ')' || text === '}' || text === ']') open.pop();
    statement.end = at + text.length;
    statement.start ??= at;
    if (!open.length && HEADS.get(statement.first) === text) end();
  }
  return { words, statements };
}

const textOf = (words) => JSON.stringify(words.map((each) => each.text));

/** Returns what identifies the call at an offset, or undefined. */
function placeIn({ words, statements }, offset) {
  const statement = statements.findLast((each) => each.start <= offset && offset < each.end);
  if (!statement) return undefined;
  const { scope, own } = statement;
  const text = textOf(own);
  const place = [scope, text, own.filter((each) => each.at < offset).length];
  const twins = statements.filter((each) => each.scope === scope && each.own.length === own.length && textOf(each.own) === text);
  if (twins.length === 1) return place;
  const functions = [...new Set(twins.map((each) => each.holder))];
  return [...place, twins.indexOf(statement), functions.map((each) => textOf(words.slice(each?.from, each?.to)))];
}

/** Returns the part of a file's path that is the same in every checkout. */
function nameOf(file) {
  if (file.includes('/node_modules/')) return file.split('/node_modules/').at(-1);
  const main = path.dirname(process.argv[1] ?? '');
  if (file.startsWith(`${main}/`)) return path.relative(main, file);
  for (let directory = path.dirname(file); directory.length > 1; directory = path.dirname(directory)) {
    if (existsSync(`${directory}/package.json`)) return path.relative(directory, file);
  }
  return path.basename(file);
}

/** Returns the name of a frame's call site, by its statement. Without the source, any edit of the file renames it. */
function parsedSiteOf(frame) {
  const [file, hash, offset] = [sources.fileOf(frame), frame.getScriptHash?.(), frame.getPosition()];
  const script = hash && cached(scripts, SCRIPTS_MAX, hash, () => guarded(file, () => parse(sourceOf(file, hash))));
  return sha256(JSON.stringify([nameOf(file), (script && placeIn(script, offset)) || [hash, offset]]));
}

/** Returns what identifies a call in a large script: the text around it, also if its file has been touched since. */
function excerptOf(frame, source) {
  const [hash, position] = [frame.getScriptHash?.(), frame.getPosition()];
  const around = (at, bytes) => [bytes(Math.max(at - EXCERPT_BYTES, 0), at + EXCERPT_BYTES).toString('latin1'), Math.min(at, EXCERPT_BYTES)];
  if (source.isAsLoaded) return around(source.byteAt(position), (start, end) => source.bytes(start, end));
  const text = hash && cached(scripts, SCRIPTS_MAX, `text:${hash}`, () => sourceOf(sources.fileOf(frame), hash));
  if (!text) return [hash, position];
  return around(Buffer.byteLength(text.slice(0, position)), (start, end) => Buffer.from(text).subarray(start, end));
}

function newSiteOf(frame) {
  const source = sources.of(frame);
  if (!(source?.size > PARSED_BYTES_MAX)) return parsedSiteOf(frame);
  return `x${sha256(JSON.stringify([nameOf(sources.fileOf(frame)), excerptOf(frame, source)]))}`;
}

/** Returns the name of a frame's call site. */
function siteOf(frame) {
  const [sites, position] = [sitesIn(frame.getFileName())(frame.getScriptHash?.()), frame.getPosition()];
  return sites.get(position) ?? sites.set(position, newSiteOf(frame)).get(position);
}

const isExcerpt = (site) => site[0] === 'x';

module.exports = { siteOf, isExcerpt };
