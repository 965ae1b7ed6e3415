// @ts-check
// Reports a run's timers, and ends those of a re-run early or late when the sidecar says so.
//
// This is the Python hook's `waits`; `bridge/steps/kinds/wait.py` has the rules. A timer never blocks for the sidecar.
'use strict';

const { readFileSync, readdirSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { guarded } = require('../core/patching.cjs');
const runs = require('../core/runs.cjs');

/** A shorter wait is not recorded. In a re-run it counts as work. */
const SHORTEST_MS = 50;
const EVENTS_MAX = 40_000;
/** Events that no call carries are reported after this long, or after this share of the run's age. */
const [REPORT_MS, REPORT_SHARE] = [2000, 0.01];
const PAUSE_MAX_MS = 50;
/** An overdue timer that is held looks this often whether it may fire. */
const HELD_MS = 5;
/** More turns of the event loop than lie between an answer in a socket and the code that awaits it. */
const IDLE_TURNS = 3;
const WORK = /^(FSReq|CloseReq|GetAddrInfo|Immediate)/;

const { now: wallMs } = Date;
const now = performance.now.bind(performance);
/** @param {number} ms */
const nap = (ms) => sleep(ms, undefined, { ref: false });

/** Whether another thread computes, such as a worker or the pool for hashing and compression. Only Linux tells. */
function hasBusyThread() {
  /** @param {string} id */
  const isBusy = (id) => /^\) [RD]/.test(readFileSync(`/proc/self/task/${id}/stat`, 'latin1').replace(/^.*(?=\) )/s, ''));
  try {
    return process.platform === 'linux' && readdirSync('/proc/self/task').some((id) => id !== `${process.pid}` && isBusy(id));
  } catch {
    return true;
  }
}

/** One period of a timer. */
class Wait {
  /** The sidecar has nothing more to say about it. */
  isSettled = false;
  /** It must not end, although it may have run its length. */
  isHeld = false;
  #isOverdue = false;

  /** @param {any} timer @param {number} number that of its first event, or 0 if it is not recorded */
  constructor(timer, number) {
    this.timer = timer;
    this.number = number;
    this.until = now() + timer._idleTimeout;
  }

  /** Ends it after this long at the latest. @param {number} restMs */
  shorten(restMs) {
    this.isSettled = true;
    this.release();
    if (!this.timer._destroyed && now() + restMs < this.until) this.restart(restMs);
  }

  /** Lets it end, at once if it is overdue. Node has given a held interval another full period. */
  release() {
    if (this.isHeld && !this.timer._destroyed && this.#isOverdue) this.restart(0);
    this.isHeld = false;
  }

  /** Puts off the end of a held wait that has run its length. */
  postpone() {
    this.#isOverdue = true;
    this.restart(HELD_MS);
  }

  /** @param {number} lengthMs */
  restart(lengthMs) {
    this.timer._idleTimeout = Math.max(1, Math.ceil(lengthMs));
    Object.getPrototypeOf(this.timer).refresh.call(this.timer);
  }
}

/** The waits of one run in this process. */
class Waits {
  #draws;
  #began = now();
  #count = 0;
  /** @type {Map<number, unknown[]>} */
  #events = new Map();
  /** @type {Set<Wait>} */
  #pending = new Set();
  /** The readings before the newest wait. */
  #readings = {};
  #isPacing = false;
  #wasIdle = false;
  #willReport = false;

  /** @param {any} draws */
  constructor(draws) {
    this.#draws = draws;
    this.process = draws.process;
    /** Earlier runs have recorded waits, and the sidecar may still end one early. */
    this.mayShorten = draws.longestWaitMs > 0;
  }

  /**
   * Follows a timer that has just been set. With `restMs`, it ends after that long, and is not recorded.
   * @param {any} timer @param {string} site @param {number} [restMs]
   */
  follow(timer, site, restMs) {
    const { _idleTimeout: lengthMs, _onTimeout: callback, refresh } = timer;
    /** @type {Wait | undefined} */
    let wait = restMs === undefined ? this.#begin(timer, site) : new Wait(timer, 0);
    if (restMs !== undefined) wait.shorten(restMs);
    /** @param {boolean} isServed */
    const end = (isServed) => {
      if (!wait) return;
      this.#end(wait, isServed);
      if (timer._idleTimeout > 0) timer._idleTimeout = lengthMs;
      wait = isServed && timer._repeat ? this.#begin(timer, site) : undefined;
    };
    /** @param {unknown[]} args */
    timer._onTimeout = (...args) => {
      if (wait?.isHeld && this.mayShorten) return wait.postpone();
      guarded('a timer', () => end(true));
      return Reflect.apply(callback, timer, args);
    };
    // A timer that is set back, as by a watchdog, has no length.
    const value = () => {
      end(false);
      return refresh.call(timer);
    };
    Object.defineProperty(timer, 'refresh', { value, configurable: true, writable: true });
  }

  /** @param {any} timer @param {string} site */
  #begin(timer, site) {
    const isRecorded = timer._idleTimeout >= SHORTEST_MS && this.#count < EVENTS_MAX;
    if (isRecorded) this.#readings = Object.fromEntries(this.#draws.readings());
    const wait = new Wait(timer, isRecorded ? this.#note([site, Math.round(timer._idleTimeout), wallMs()]) : 0);
    if (isRecorded || this.mayShorten) this.#pending.add(wait);
    wait.isHeld = isRecorded && this.mayShorten;
    if (wait.isHeld && !this.#isPacing) this.#inBackground(() => this.#pace());
    return wait;
  }

  /** @param {Wait} wait @param {boolean} isServed */
  #end(wait, isServed) {
    if (this.#pending.delete(wait) && wait.number) this.#note([isServed ? wait.number : -wait.number]);
  }

  /** @param {() => Promise<void>} action */
  #inBackground(action) {
    runs.using(null, action).catch(() => (this.mayShorten = false));
  }

  /** @param {unknown[]} event */
  #note(event) {
    this.#events.set((this.#count += 1), event);
    if (!this.#willReport) this.#inBackground(() => this.#report());
    return this.#count;
  }

  #stillPending() {
    for (const each of this.#pending) if (each.timer._destroyed) this.#end(each, false);
    return [...this.#pending];
  }

  /** Returns the events that the sidecar has not confirmed, by number. */
  unconfirmed() {
    this.#stillPending();
    return this.#events;
  }

  /** Forgets events that the sidecar has. @param {object} events */
  confirm(events) {
    for (const number of Object.keys(events)) this.#events.delete(Number(number));
  }

  /** @param {object} more */
  async #send(more) {
    // A reading before a wait that is skipped must be replayed. Later ones must count the outage.
    const [waits, clocks] = [Object.fromEntries(this.unconfirmed()), this.#readings];
    this.#readings = {};
    const answer = await this.#draws.askLater({ process: this.process, waits, clocks, ...more });
    if ('follows' in answer) this.confirm(waits);
    return answer;
  }

  /** Whether some event is not of a wait that has begun and was cancelled since the last report. */
  #hasNews() {
    const events = this.unconfirmed();
    const cancelled = [...events.values()].filter(([number]) => typeof number === 'number' && events.has(-number));
    return events.size > 2 * cancelled.length;
  }

  /** Sends the new events now and then. It goes on while a timer is pending, since nothing tells of its clearing. */
  async #report() {
    this.#willReport = true;
    do {
      await nap(Math.max(REPORT_MS, REPORT_SHARE * (now() - this.#began)));
      if (this.#draws.hasEnded || !this.#hasNews()) continue;
      if (!('follows' in (await this.#send({})))) break;
    } while (!this.#draws.hasEnded && (this.#pending.size || this.#hasNews()));
    this.#willReport = false;
  }

  /** Asks the sidecar about the pending waits for as long as there are any. */
  async #pace() {
    this.#isPacing = true;
    for (let pauseMs = 1; ; ) {
      await nap(pauseMs);
      const waits = this.#stillPending().filter((each) => each.number);
      if (!this.mayShorten || waits.every((each) => each.isSettled)) break;
      pauseMs = (await this.#shortenNext(waits)) ? 1 : Math.min(2 * pauseMs, PAUSE_MAX_MS);
    }
    this.#isPacing = false;
  }

  /** @param {Wait[]} waits */
  async #shortenNext(waits) {
    const state = () => `${this.#count} ${this.#draws.calls}`;
    const before = state();
    const pending = waits.map((each) => each.number);
    const { rests, held = [] } = await this.#send({ pending, idle: this.#wasIdle });
    this.mayShorten &&= Boolean(rests);
    for (const each of waits) if (!held.includes(`${each.number}`)) each.release();
    const due = waits.filter((each) => rests?.[each.number] !== undefined);
    // The answer may follow an outcome that the agent has yet to read, so the check comes after it.
    this.#wasIdle = this.mayShorten && (await this.#isIdle()) && before === state();
    if (!(due.length && this.#wasIdle)) return false;
    due.sort((one, other) => rests[one.number] - rests[other.number]);
    for (const each of due) each.shorten(rests[each.number]);
    return true;
  }

  /** Whether the process only waits. The work of other runs counts too: the hook cannot tell whose it is. */
  async #isIdle() {
    for (let turn = 0; turn < IDLE_TURNS; turn += 1) {
      if (turn === 1 && hasBusyThread()) return false;
      await nap(1);
      if (process.getActiveResourcesInfo().some((each) => WORK.test(each))) return false;
      if (this.#stillPending().some((each) => !each.number)) return false;
    }
    return true;
  }
}

/**
 * Follows a timer that a run has just set.
 * @param {any} draws @param {any} timer @param {string} site
 */
function followTimer(draws, timer, site) {
  const waits = (draws.waits ??= new Waits(draws));
  const lengthMs = timer._idleTimeout;
  if (lengthMs < SHORTEST_MS && (!waits.mayShorten || timer._repeat)) return;
  // A throttle that compares a replayed reading with another task's would pause for that reading's whole age.
  const clock = [...draws.monotonic.values()].find((each) => each.replayedAt === draws.calls);
  const isThrottle = clock && site.startsWith('sleep') && lengthMs > 2 * draws.longestWaitMs + 1000;
  waits.follow(timer, site, isThrottle && !draws.hasRedone() ? lengthMs - clock.lagMs : undefined);
}

module.exports = { SHORTEST_MS, followTimer };
