// Keeps the clock readings of a process's start: those before its first message, and those of a module that is loaded
// later. This is the Python hook's `start`.
'use strict';

const { askerOf } = require('./askers.cjs');
const { guarded } = require('../core/patching.cjs');
const { COMMAND } = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');

/** The start also ends at these limits, because the first message may come much later, or never. */
const [STACKS_MAX, TEXTS_MAX] = [10_000, 1000];
const READINGS_MAX = 16;
const { toISOString, toLocaleString } = Date.prototype;
const Original = Date;

/** Has the tables of a run for these readings. No code works for it. */
const notes = new runs.Run('');
/** The readings of the agent's own code, each as a local time in ISO 8601. */
const readings = new Set();
let stacksLeft = COMMAND ? 0 : STACKS_MAX;

/** Returns `notes` unless the start is over. */
const observing = () => (stacksLeft > 0 && notes.texts.size <= TEXTS_MAX && !runs.hasServed() ? notes : null);

function add(milliseconds) {
  if (readings.size < READINGS_MAX) readings.add(toISOString.call(new Original(milliseconds)).slice(0, 19));
}

/** Notes a reading of the agent's own code. A date library may show it in the local time or in UTC. */
function note(milliseconds) {
  if (COMMAND) return;
  notes.remember(notes.milliseconds, milliseconds, false);
  add(milliseconds - new Original(milliseconds).getTimezoneOffset() * 60_000);
  add(milliseconds);
}

/** Notes a reading outside any run, if the caller of `above` is the agent's own code. */
function noteIfOwn(above, milliseconds) {
  stacksLeft -= 1;
  guarded('the clock', () => askerOf(above)?.isOwn && note(milliseconds));
}

/** Notes that a time is shown in another time zone, in case it is such a reading. */
function noteZone(milliseconds, zoneOf) {
  guarded('the clock', () => {
    const timeZone = notes.milliseconds.has(milliseconds) && readings.size < READINGS_MAX && zoneOf();
    if (timeZone) add(Original.parse(`${toLocaleString.call(new Original(milliseconds), 'en-US', { timeZone })} UTC`));
  });
}

module.exports = { READINGS_MAX, notes, readings, observing, note, noteIfOwn, noteZone };
