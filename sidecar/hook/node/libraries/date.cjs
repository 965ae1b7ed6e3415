// Notes the clock readings of a run and their renderings. Every function returns what it would without the hook.
'use strict';

const { noteText } = require('../fresh.cjs');
const { guarded, replace, stack, wrap } = require('../patching.cjs');
const runs = require('../runs.cjs');

const RENDERINGS = [
  'toISOString', 'toString', 'toUTCString', 'toDateString', 'toTimeString',
  'toLocaleString', 'toLocaleDateString', 'toLocaleTimeString',
];

const { getTime } = Date.prototype;
/** The dates that hold a reading, each with its run and its value. A date that has been changed is data. */
const readings = new WeakMap();

function noteReading(run, milliseconds) {
  if (run.milliseconds.get(milliseconds) === false) return;
  const file = guarded('the clock', () => stack(4, noteReading).find((frame) => !frame.isAsync())?.getFileName());
  run.remember(run.milliseconds, milliseconds, !file || file.includes('/node_modules/'));
}

function noteRendering(date, text) {
  const run = runs.current();
  const reading = readings.get(date);
  const isReading = run && (date === undefined || (reading?.run === run && reading.value === getTime.call(date)));
  if (isReading) guarded('the clock', () => noteText(run, text));
  return text;
}

function install() {
  const Original = Date;
  wrap(Original, 'now', (original) => {
    const [now, run] = [original(), runs.current()];
    if (run) noteReading(run, now);
    return now;
  });
  for (const name of RENDERINGS) {
    wrap(Original.prototype, name, function (original, args) {
      return noteRendering(this, original.apply(this, args));
    });
  }
  // A proxy has the original's prototype, so every date is still an instance of both.
  const Watched = new Proxy(Original, {
    apply: () => noteRendering(undefined, Original()),
    construct(_, args, target) {
      const date = target === Watched ? new Original(...args) : Reflect.construct(Original, args, target);
      const run = runs.current();
      if (!run || args.length > 1) return date;
      if (!args.length) noteReading(run, getTime.call(date));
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
    noteRendering(runs.current()?.milliseconds.get(date) === false ? undefined : date, original(date));
  const watched = new WeakMap(); // a format has one such function
  wrap(format, 'get', function (get) {
    const original = get.call(this);
    if (!watched.has(original)) watched.set(original, new Proxy(original, { apply }));
    return watched.get(original);
  });
  Object.defineProperty(formats, 'format', format);
}

module.exports = { install };
