// @ts-check
// Lets a run's quick writes go without waiting. `sidecar/recorder/proxy/bursts.py` describes the lines.
'use strict';

const proxy = require('./proxy.cjs');
const runs = require('./runs.cjs');

/** `WRITES_MIN` writes within `LASTS_MS` open a burst for `LASTS_MS`. Slower runs risk no review for one. */
const [LASTS_MS, WRITES_MIN] = [100, 4];
const LINE_BYTES_MAX = 32 << 10;
const PROCESS = require('node:crypto').randomBytes(6).toString('hex');

const now = performance.now.bind(performance);
let numbered = 0;

/** The bursts of one run in this process. */
class Bursts {
  #path = '';
  #name = '';
  /** @type {ReturnType<typeof proxy.connectChannel> | undefined} */
  #channel;
  /** @type {Map<string, { end: number, go: any }>} By target. */
  #permits = new Map();
  /** The times of the last writes. */
  #times = Array(WRITES_MIN - 1).fill(-Infinity);

  #noteWrite() {
    this.#times = [...this.#times.slice(1), now()];
  }

  /** Returns the members with which a request that waits names a burst, or only asks for the channel. */
  ask() {
    const askedAt = now();
    if (!this.#path || askedAt > this.#times[0] + LASTS_MS) return { burst: '' };
    if (!this.#tell({})) {
      this.#close();
      this.#channel = runs.using(null, () => proxy.connectChannel(this.#path));
      this.#name = `${PROCESS}.${(numbered += 1)}`;
      this.#tell({});
    }
    return { burst: this.#name, asked_at: askedAt };
  }

  /** Takes the sidecar's answer to such a request. @param {string} target @param {any} request @param {any} go */
  noteGo(target, request, go) {
    if (!go.channel) return; // it is no write that a burst could take
    this.#path = go.channel;
    this.#noteWrite();
    if (go.burst && request.burst === this.#name) this.#permits.set(target, { end: request.asked_at + LASTS_MS, go });
  }

  /** Returns the `go` under which the run may write to a target without asking, if it has one. @param {string} target */
  permit(target) {
    const permit = this.#permits.get(target);
    return permit && now() < permit.end ? permit.go : undefined;
  }

  /** Announces a write. Returns its mark for `end`, or undefined if it must ask. @param {string} target @param {object} request */
  begin(target, request) {
    const number = (numbered += 1);
    if (!(this.permit(target) && this.#tell({ begin: number, request }))) return undefined;
    this.#noteWrite();
    return { burst: this.#name, end: number };
  }

  /**
   * Reports a write's reply ahead of its `end`, so that a kill in between does not lose it.
   * @param {{ burst: string }} mark @param {object} report
   */
  noteReply(mark, report) {
    if (mark.burst === this.#name) this.#tell({ ...mark, report, is_early: true });
  }

  /**
   * Reports a write's outcome. The sidecar must decide about a retry, so a failure ends the burst.
   * @param {{ burst: string }} mark @param {object} report @param {boolean} hasFailed
   */
  end(mark, report, hasFailed) {
    const line = { ...mark, report };
    if (!(mark.burst === this.#name && this.#tell(line))) proxy.askNow('/.dhp/burst', '', JSON.stringify(line));
    if (hasFailed) this.#close();
  }

  /** Sends a request `reads` without waiting, if the run has a burst on a file. Returns whether it has. @param {object} request */
  addReads(request) {
    const hasFile = [...this.#permits.keys()].some((target) => target.startsWith('sql:') && this.permit(target));
    return hasFile && this.#tell({ reads: request });
  }

  /** Returns whether the open burst has taken a line. @param {object} members */
  #tell(members) {
    const line = JSON.stringify({ burst: this.#name, ...members });
    if (!this.#channel || Buffer.byteLength(line) > LINE_BYTES_MAX) return false;
    if (this.#channel.append(line)) return true;
    this.#close(); // no line may follow one that is cut off
    return false;
  }

  #close() {
    this.#channel?.socket.destroy();
    [this.#channel, this.#name] = [undefined, ''];
    this.#permits.clear();
  }
}

/** @type {(run: any) => Bursts} */
const burstsOf = (run) => (run.bursts ??= new Bursts());

module.exports = { burstsOf };
