// @ts-check
// Replays the readings of monotonic clocks, each with its true age. This is the Python hook's `monotonic`.
//
// A reading is recorded with its clock's distance from the wall clock, so another process can place it on its own
// clock. Libraries keep the real clock, except those that wait; see `Draws.noteLibrarysReading`.
'use strict';

const { askerOf } = require('../kinds/askers.cjs');
const { withDraws } = require('../kinds/draws.cjs');
const { guarded, wrap } = require('../core/patching.cjs');
const runs = require('../core/runs.cjs');

/** Two distances that differ by less are those of one clock. */
const SAME_CLOCK_MS = 50;
/** Programs write 0 for "long ago". So no reading is given lower than this, or than it was. */
const LOWEST_MS = 3_600_000;
/** A line that reads an old time for this long may be waiting for a moment that another task has set. */
const SPIN_MS = 30_000;

const { now: wallMs } = Date;
const now = performance.now.bind(performance);

/**
 * A monotonic clock, with `perMs` units in a millisecond. Readings are multiples of `step`, so that a re-run computes
 * exactly the same durations. The agent's own code sees it ahead by `shift`.
 * @typedef {{ kind: string, perMs: number, step: number, shift: number }} Source
 */
/** @type {Source} */
const PERFORMANCE = { kind: 'tick', perMs: 1, step: 2 ** -10, shift: 0 };
/** @type {Source} */
const HRTIME = { kind: 'tick-hr', perMs: 1000, step: 1, shift: 0 };
/** @type {Source} */
const UPTIME = { kind: 'tick-up', perMs: 0.001, step: 2 ** -20, shift: 0 };

/** A source as the agent's own code sees it in one run. */
class Clock {
  #draws;
  #source;
  #distance;
  #last = -Infinity;
  /** The last reading that was given as it was taken. */
  #present = -Infinity;
  /** How far the last reading was behind the real clock, without the shift. */
  #lag = 0;
  /** @type {Map<string, number>} By line, since when it has had no recorded reading. */
  #spinning = new Map();
  /** How many calls the run had made when it was last given a recorded reading. */
  replayedAt = -1;

  /** @param {any} draws @param {Source} source @param {number} taken */
  constructor(draws, source, taken) {
    this.#draws = draws;
    this.#source = source;
    this.#distance = this.#rounded(wallMs() * source.perMs - taken);
    // An old moment may lie before this clock's zero. Then the agent's clock goes on from the earlier process's.
    for (const recorded of draws.earlierValues().filter((/** @type {any} */ each) => each?.[2] === source.kind)) {
      const placed = this.#placed(recorded);
      const isLow = placed + source.shift < Math.min(recorded[0], LOWEST_MS * source.perMs) - SAME_CLOCK_MS * source.perMs;
      if (isLow) source.shift = recorded[0] - placed;
    }
    /** It stays for the whole run. */
    this.shift = source.shift;
  }

  get lagMs() {
    return this.#lag / this.#source.perMs;
  }

  /** @param {number} value */
  #rounded(value) {
    return value - (value % this.#source.step);
  }

  /** @param {number[]} recorded */
  #placed([value, distance]) {
    const moved = distance - this.#distance;
    return Math.abs(moved) < SAME_CLOCK_MS * this.#source.perMs ? value : value + moved;
  }

  /** Returns the reading that a library gets. @param {any[]} frames @param {number} taken */
  ofLibrary(frames, taken) {
    const key = this.#draws.lineKey(frames, this.#source.kind);
    const found = this.#draws.earlier(key);
    if (!found) this.#draws.noteLibrarysReading(frames, key, [taken, this.#distance]);
    return found ? this.#placed(found[1]) : taken;
  }

  /** Returns the reading that the agent's code gets. It never goes backwards. @param {any[]} frames @param {number} taken */
  ofAgent(frames, taken) {
    const [draws, source] = [this.#draws, this.#source];
    const key = draws.isRepeated(frames) ? '' : draws.ownKey(frames, source.kind);
    let found = key && draws.earlier(key);
    if (found && this.#placed(found[1]) < this.#present - SAME_CLOCK_MS * source.perMs) {
      // The clock cannot go back to the recording, so a skipped wait would seem to take no time.
      found = undefined;
      draws.keepWaits();
    }
    let value = found ? this.#placed(found[1]) : this.#rounded(taken);
    if (found) [this.replayedAt, this.#spinning] = [draws.calls, new Map()];
    else if (this.lagMs > SAME_CLOCK_MS && this.#mayStayBehind(frames[0], taken)) value -= this.#rounded(this.#lag);
    else this.#present = taken;
    if (key && !found) draws.noteTick(frames, key, [value + this.shift, this.#distance - this.shift, source.kind]);
    this.#last = Math.max(this.#last, value);
    this.#lag = taken - this.#last;
    return this.#last + this.shift;
  }

  /**
   * Whether a reading without a recording goes on from the last one, since recorded ones may follow.
   * @param {any} frame @param {number} taken
   */
  #mayStayBehind(frame, taken) {
    const line = `${frame.getFileName()}:${frame.getPosition()}`;
    const since = this.#spinning.get(line) ?? taken;
    this.#spinning.set(line, since);
    return taken - since < SPIN_MS * this.#source.perMs && this.#draws.isBehind();
  }
}

/** @param {any} draws @param {Source} source @param {number} taken @returns {Clock} */
function clockOf(draws, source, taken) {
  if (!draws.monotonic.has(source)) draws.monotonic.set(source, new Clock(draws, source, taken));
  return draws.monotonic.get(source);
}

/**
 * Returns the reading that the calling code gets: an earlier run's, or the one that was just taken.
 * @param {Source} source @param {number} taken
 * @returns {number}
 */
function read(source, taken) {
  const run = runs.current();
  // A limiter in middleware compares its reading with those of other requests.
  const chosen = !run || runs.isInMiddleware() ? undefined : withDraws((/** @type {any} */ draws) => {
    if (draws.isBusy(source.kind) && !source.shift && !run.rerun) return taken;
    const { frames, isOwn } = askerOf(read) ?? {};
    if (!frames) return taken;
    const clock = clockOf(draws, source, taken);
    return isOwn ? clock.ofAgent(frames, taken) : clock.ofLibrary(frames, taken);
  });
  return chosen ?? taken + shiftFor(source, read);
}

/** Returns how far a source is ahead for the caller of `above`. @param {Source} source @param {Function} above */
const shiftFor = (source, above) => (source.shift && guarded('a clock', () => askerOf(above)?.isOwn) ? source.shift : 0);

/** @param {bigint} taken */
function readNanoseconds(taken) {
  if (!(HRTIME.shift || runs.current())) return taken;
  const microseconds = Number(taken / 1000n);
  const given = read(HRTIME, microseconds);
  return BigInt(Math.max(0, given)) * 1000n;
}

function install() {
  const { bigint } = process.hrtime;
  const prototype = Object.getPrototypeOf(performance);
  /** @type {(source: Source) => (this: unknown, original: Function) => number} */
  const reading = (source) => function (original) {
    return read(source, original.call(this));
  };
  wrap(prototype, 'now', reading(PERFORMANCE));
  wrap(process, 'uptime', reading(UPTIME));
  wrap(process.hrtime, 'bigint', () => readNanoseconds(bigint()));
  wrap(process, 'hrtime', (/** @type {Function} */ original, /** @type {any[]} */ [since]) => {
    const real = original(since); // it checks the argument
    if (!(HRTIME.shift || runs.current())) return real;
    const given = readNanoseconds(bigint());
    const [seconds, rest] = [Number(given / 1_000_000_000n) - (since?.[0] ?? 0), Number(given % 1_000_000_000n) - (since?.[1] ?? 0)];
    return rest < 0 ? [seconds - 1, rest + 1e9] : [seconds, rest];
  });

  // `timeOrigin + now()` stays the time of day.
  const origin = Object.getOwnPropertyDescriptor(prototype, 'timeOrigin');
  if (!origin?.get) return;
  wrap(origin, 'get', /** @this {unknown} @param {Function} original */ function get(original) {
    const shift = withDraws((/** @type {any} */ draws) => (askerOf(get)?.isOwn ? clockOf(draws, PERFORMANCE, now()).shift : 0));
    return original.call(this) - (shift ?? shiftFor(PERFORMANCE, get));
  });
  Object.defineProperty(prototype, 'timeOrigin', origin);
}

module.exports = { install };
