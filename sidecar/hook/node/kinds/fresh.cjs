// Builds the DHP-Fresh header: the ids and clock readings of a run that occur in one call.
'use strict';

const start = require('./start.cjs');

const HEADER_BYTES_MAX = 24_000;
const BODY_BYTES_MAX = 16 << 20;
const ESCAPES = { n: '\n', t: '\t', r: '\r', b: '\b', f: '\f' };

/** Notes the rendering of a reading, unless it is so short that other text may equal it: a year, a weekday. */
function noteText(run, rendering, milliseconds) {
  const text = rendering.trim();
  if (run.texts.get(text) && !run.draws?.sources.has(milliseconds)) return; // readings within a millisecond look alike
  const digits = text.match(/[0-9]+/g);
  if (!digits || !(text.length >= 8 || /\d:\d\d/.test(text))) return;
  run.remember(run.texts, text, digits.reduce((longest, each) => (each.length >= longest.length ? each : longest)));
  const sources = run.draws?.sources;
  if (sources?.has(milliseconds)) run.remember(sources, text, [...(sources.get(text) ?? []).slice(-7), ...sources.get(milliseconds)]);
  if (!/^\d{4}-\d\d-\d\dT[\d:.]+Z$/.test(text)) return;
  // JavaScript has no strftime, so programs cut the parts that they need from this form.
  for (const end of [10, 16, 19]) {
    for (const part of new Set([text.slice(0, end), text.slice(0, end).replace('T', ' ')])) noteText(run, part, milliseconds);
  }
}

/** Returns a call's text without compression, percent-encoding and JSON's escapes. */
function decoded(url, body) {
  const unquote = (text) => require('node:querystring').unescape(text);
  let bytes = body;
  if (/^(1f8b|789c|78da|7801)/.test(body.toString('hex', 0, 2))) {
    try {
      bytes = require('node:zlib').unzipSync(body, { maxOutputLength: BODY_BYTES_MAX });
    } catch {
      // it was not compressed
    }
  }
  let text = bytes.toString('utf8', 0, BODY_BYTES_MAX);
  if (/^[\w%.[\]+-]+=\S*$/.test(text)) text = unquote(text.replaceAll('+', ' '));
  else {
    text = text.replace(/\\+(?:u([0-9a-fA-F]{4})|([ntrbf/"]))/g, (_, code, letter) =>
      code ? String.fromCharCode(parseInt(code, 16)) : (ESCAPES[letter] ?? letter));
  }
  return `${unquote(url.replace(/\?.*/, (query) => query.replaceAll('+', ' ')))}\0${text}`;
}

function idsIn(text, run) {
  const digits = [...new Set(text.match(/[0-9a-fA-F]{6,}/g))].join(' ').toLowerCase();
  return [...run.ids].reverse().filter(([, id]) => digits.includes(id.slice(0, 6)) || digits.includes(id.slice(-8)));
}

/** Returns the texts that occur whole and outside a longer one, newest first, and the text without them. */
function textsIn(text, run) {
  const digits = new Set(text.match(/[0-9]+/g)).add('');
  const candidates = [...run.texts].reverse().filter(([, longest]) => digits.has(longest)).map(([each]) => each);
  const found = new Set();
  let rest = text;
  for (const each of [...candidates].sort((one, other) => other.length - one.length)) {
    if (!rest.includes(each)) continue;
    const whole = new RegExp(`(?<![0-9]:?)${each.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')}(?!(?::|T(?=\\d\\d:))?[0-9])`, 'g');
    rest = rest.replace(whole, () => found.add(each) && '\0');
  }
  return [candidates.filter((each) => found.has(each)), rest];
}

/**
 * Returns the numbers that are a reading in milliseconds or seconds. Libraries read the clock all the time, so a
 * whole second of theirs would often equal a timestamp in the data.
 */
function numbersIn(text, run) {
  const own = [...run.milliseconds].filter(([, library]) => !library).map(([each]) => each / 1000);
  const seconds = new Set([...own.map(Math.floor), ...own.map(Math.round)]);
  return [...new Set(text.match(/(?<![0-9.])[0-9]{10}(?:[0-9]{3}|\.[0-9]{1,3})?(?!\.?[0-9])/g))]
    .filter((number) => {
      if (number.length === 10) return seconds.has(Number(number));
      return run.milliseconds.has(number.includes('.') ? Math.round(number * 1000) : Number(number));
    })
    .sort()
    .reverse();
}

/** Returns the renderings of the run's clock readings in a text, and the ids that are not replayed. */
function readingsIn(text, run) {
  const [texts, rest] = textsIn(text, run);
  return [...texts, ...numbersIn(rest, run)];
}

/** Returns the header's members about the start of this process. */
function startIn(text) {
  const texts = start.notes.texts.size || start.readings.size ? readingsIn(text, start.notes).slice(0, start.READINGS_MAX) : [];
  return { ...(texts.length && { start_texts: texts }), ...(start.readings.size && { start_readings: [...start.readings] }) };
}

/** Returns the header's value for a call or a child's arguments, or '' if they have no fresh value. */
function header(run, url, body, headers = '', isCall = true) {
  run.databases?.flush(); // the call may depend on its reads
  const text = decoded(url, body);
  const ids = idsIn(text, run);
  const readings = readingsIn(text, run);
  run.draws?.noteIdsIn(text);
  const drawn = isCall ? { ...run.draws?.reportOfCall(text, headers, body, readings), ...startIn(text) } : {};
  const inCall = new Map(ids);
  const others = new Set([...run.ids].reverse().filter(([key]) => !inCall.has(key)).map(([, id]) => id));
  const inHeaders = [...others].flatMap((id) => [id, id.replaceAll('-', '')]);
  const varying = [...readings, ...inHeaders.filter((each) => headers.includes(each))];
  const listed = { ids: {}, varying: [], ...drawn };
  const serverIds = [...run.serverIds].filter(([, id]) => [text, headers].some((each) => each.includes(id.slice(0, 8))));
  if (serverIds.length) listed.server_ids = Object.fromEntries(serverIds);
  let room = (HEADER_BYTES_MAX * 3) / 4 - JSON.stringify(listed).length;
  const fits = (value) => value !== undefined && (room -= Buffer.byteLength(JSON.stringify(value)) + 1) >= 0;
  // In turns, so that neither kind crowds the other out.
  for (let index = 0; index < Math.max(ids.length, varying.length); index += 1) {
    if (fits(ids[index])) listed.ids[ids[index][0]] = ids[index][1];
    if (fits(varying[index])) listed.varying.push(varying[index]);
  }
  const all = [...Object.keys(listed.ids), ...listed.varying];
  for (const each of all) run.sent.add(each);
  return all.length || serverIds.length || Object.keys(drawn).length ? Buffer.from(JSON.stringify(listed)).toString('base64url') : '';
}

/** Adds the values in a header to a run, in a child process that was given them. */
function adopt(run, value) {
  if (!value) return;
  const { ids, varying } = JSON.parse(Buffer.from(value, 'base64url'));
  for (const [key, id] of Object.entries(ids)) run.ids.set(key, id);
  for (const text of varying) noteText(run, text);
}

module.exports = { BODY_BYTES_MAX, noteText, decoded, idsIn, readingsIn, header, adopt };
