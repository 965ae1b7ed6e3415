// Replays the readings of `Date`, and notes their renderings, which a prompt may vary in.
'use strict';

const { createHash } = require('node:crypto');
const fs = require('node:fs');
const { basename } = require('node:path');
const { askerOf } = require('../kinds/askers.cjs');
const { withDraws } = require('../kinds/draws.cjs');
const { noteText } = require('../kinds/fresh.cjs');
const { guarded, replace, wrap } = require('../core/patching.cjs');
const { COMMAND } = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');
const start = require('../kinds/start.cjs');

const RENDERINGS = [
  'toISOString', 'toString', 'toUTCString', 'toDateString', 'toTimeString',
  'toLocaleString', 'toLocaleDateString', 'toLocaleTimeString',
];

const { getTime, setTime, toString } = Date.prototype;
const { now } = Date;
/** The dates that hold a reading, each with its run and its value. A date that has been changed is data. */
const readings = new WeakMap();

const observer = () => runs.current() ?? start.observing();
const millisecondsOf = (date) => (readings.has(date) ? getTime.call(date) : date);
const isOfStart = (date) => start.notes.milliseconds.has(millisecondsOf(date));

/** Returns the time that a library puts into a file. It is always recorded, because no call shows it. */
function stamp(draws, key, taken) {
  const found = draws.earlier(key);
  if (!found) draws.note(key, taken, draws.clocks);
  return found ? found[1] : taken;
}

/** Returns the reading that the calling code gets: an earlier run's, or the one that was just taken. */
function read(taken, isForDate = false) {
  if (observer() === start.notes) start.noteIfOwn(read, taken);
  const chosen = withDraws((draws, run) => {
    if (draws.isBusy('clock') && run.milliseconds.has(taken)) return taken;
    const { frames, isOwn, isLoading, writesFiles } = askerOf(read) ?? {};
    let now = taken;
    if (isOwn && !draws.isRepeated(frames)) now = draws.own(frames, 'now', taken, draws.clocks);
    else if (writesFiles && !draws.isRepeated(frames)) now = stamp(draws, draws.lineKey(frames, 'now'), taken);
    else if (frames && !isOwn) now = draws.ofLibrary(frames, 'now', taken, isForDate);
    if (isOwn && isLoading) start.note(now);
    if (run.milliseconds.get(now) !== false) run.remember(run.milliseconds, now, !isOwn);
    return now;
  });
  return chosen ?? taken;
}

function noteRendering(date, text) {
  const reading = readings.get(date);
  const run = reading?.run === start.notes ? start.notes : observer();
  const isReading = run && (date === undefined || (reading?.run === run && reading.value === getTime.call(date)));
  if (isReading) guarded('the clock', () => noteText(run, text, reading?.value));
  if (isOfStart(date)) guarded('the clock', () => noteText(start.notes, text));
  return text;
}

/** Gives an archiver the earlier modification time of a file. A re-run writes its files again, so they are newer. */
function stat(original, args) {
  const key = withDraws((draws) => {
    const { frames, writesFiles } = (!draws.isBusy('stat') && askerOf(stat)) || {};
    if (!writesFiles || draws.isRepeated(frames)) return undefined;
    return draws.lineKey(frames, createHash('sha256').update(basename(String(args[0]))).digest('hex').slice(0, 12));
  });
  if (!key) return original.apply(this, args);
  const replayed = (stats) => {
    if (stats) withDraws((draws) => setTime.call(stats.mtime, stamp(draws, key, getTime.call(stats.mtime))));
    return stats;
  };
  const callback = args.at(-1);
  if (typeof callback !== 'function') return replayed(original.apply(this, args));
  return original.call(this, ...args.slice(0, -1), (error, stats) => callback(error, replayed(stats)));
}

function install() {
  for (const name of COMMAND ? [] : ['stat', 'lstat', 'statSync', 'lstatSync']) wrap(fs, name, stat);
  const Original = Date;
  wrap(Original, 'now', (original) => read(original()));
  for (const name of RENDERINGS) {
    wrap(Original.prototype, name, function (original, args) {
      const text = noteRendering(this, original.apply(this, args));
      if (args[1]) start.noteZone(millisecondsOf(this), () => args[1].timeZone);
      return text;
    });
  }
  // A proxy has the original's prototype, so every date is still an instance of both.
  const Watched = new Proxy(Original, {
    apply: () => noteRendering(undefined, observer() ? toString.call(new Original(read(now()))) : Original()),
    construct(_, args, target) {
      const date = target === Watched ? new Original(...args) : Reflect.construct(Original, args, target);
      const run = observer();
      if (!run || args.length > 1) return date;
      if (!args.length) setTime.call(date, read(getTime.call(date), true));
      if (!args.length || run.milliseconds.get(args[0]) === false) readings.set(date, { run, value: getTime.call(date) });
      return date;
    },
  });
  replace(globalThis, 'Date', Watched);
  replace(Original.prototype, 'constructor', Watched);

  const formats = globalThis.Intl?.DateTimeFormat.prototype;
  const format = formats && Object.getOwnPropertyDescriptor(formats, 'format');
  if (!format) return;
  const apply = (original, _, [date]) =>
    noteRendering(observer()?.milliseconds.get(date) === false ? undefined : date, original(date === undefined && observer() ? read(now()) : date));
  const watched = new WeakMap(); // a format has one such function
  wrap(format, 'get', function (get) {
    const original = get.call(this);
    if (!watched.has(original)) watched.set(original, new Proxy(original, { apply }));
    return watched.get(original);
  });
  Object.defineProperty(formats, 'format', format);
  wrap(formats, 'formatToParts', function (original, args) {
    const date = args[0] === undefined && observer() ? read(now()) : args[0];
    const parts = original.call(this, date);
    start.noteZone(millisecondsOf(date), () => this.resolvedOptions().timeZone);
    return parts;
  });
}

module.exports = { install };
