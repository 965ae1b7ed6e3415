// Gives a re-run the values that earlier runs have drawn, and reports new ones to the sidecar.
//
// This is the Python hook's `draws`. A draw of the agent's own code is reported with the run's next call or output. A
// secret, or a library's draw, is reported only where it occurs.
'use strict';

const { createHash, randomBytes } = require('node:crypto');
const { askerOf } = require('./askers.cjs');
const occurrences = require('./occurrences.cjs');
const { guarded, memoized, noteFailure } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');
const sites = require('./sites.cjs');
const sources = require('../core/sources.cjs');

const PATH = '/.dhp/values';
/** How many draws of one line are recorded between two calls. */
const REPEATS_MAX = 1000;
/** How often the stack is read between two calls, for each source. A test suite draws much, and sends nothing. */
const STACKS_MAX = proxy.COMMAND ? 2000 : 50_000;
/** A longer report is sent by itself. */
const HEADER_BYTES_MAX = 6000;
/** More replies than this do not wait for the next call or output. */
const REPLY_BYTES_MAX = 256 << 10;
const TRIES_MAX = 3;
/** How many of a run's calls are searched for the previous turn's draws, and how many of those are reported. */
const [LEFT_CALLS, LEFT_MAX] = [8, 48];
const IDS_KEPT = 16;
const NONCE_BYTES_MIN = 8;
/** How many of the libraries' newest ids a call is searched for. */
const UNSENT_IDS_MAX = 256;
const UNSENT_READINGS_MAX = 256;
const LINE_DATES_MAX = 32;
/** How many draws of one value are kept. It exceeds the readings that fit into a millisecond, each with its stack. */
const SOURCES_MAX = 256;
const UNSTABLE = /[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|\d{4}-\d\d-\d\d|\d\d:\d\d[\d:.]*|\d{10}[\d.]*|\/tmp\/\S+/gi;

const { now } = Date;
const { bigint: nanoseconds } = process.hrtime;
/** The texts are kept, because a new one must be hashed as a key. */
const linesIn = memoized((file) => memoized((position) => `${file}:${position}`));
const lineOf = (frame) => linesIn(frame.getFileName())(frame.getPosition());
const withoutCount = (key) => key.slice(0, key.lastIndexOf('-'));
const digestOfText = memoized((text) => createHash('sha256').update(text).digest('hex').slice(0, 12));
const digest = (value) => digestOfText(JSON.stringify(value));

/** Returns the file of a frame's code, or its module in a bundle; undefined if a bundle does not say. */
function moduleOf(frame) {
  const module = sources.moduleOf(frame);
  return module === '' ? frame.getFileName() : module;
}

/** Returns the names of a child's start and its arguments: as they are, and without the working directory. */
function scopeOf(run) {
  if (!run.scope) return '';
  const [exact, moved] = run.scope.split('_');
  const words = [...process.execArgv, ...process.argv.slice(1)];
  const named = (part, directory) => digest([part, words.map((each) => each.replaceAll(directory, '').replace(UNSTABLE, ''))]);
  return `${named(exact, '')}-${named(moved, process.cwd())}`;
}

/** The draws of one run in this process. */
class Draws {
  /** Any run of this process has been given a replayed secret. */
  static #hasReplayedSecret = false;
  /** The clock readings that the sidecar has not confirmed. Every call repeats them, because calls may overtake each other. */
  clocks = new Map();
  /** Like `clocks`, for readings that no output waits for; see `noteTick`. */
  ticks = new Map();
  values = new Map();
  /** Its `Waits`, once it has waited, and its `Clock` for each monotonic source that it has read. */
  waits;
  monotonic = new Map();
  /** By server and names of Redis commands, whether it reports their replies as values. It has its channels of tokens too. */
  readNames = new Map();
  /** How many calls it has made. */
  calls = 0;
  /** The length of the longest wait of earlier runs, or 0. */
  longestWaitMs = 0;
  /** The keys of the ids among them and of the newest others, by their text. */
  ids = new Map();
  secrets = [];
  /** The libraries' draws, as lists of key and value, by their value or rendering. */
  sources = new Map();
  /** The generator that stands for `Math.random` until the next call, once a line has drawn too often. */
  stream;
  /** The keys of the libraries' new ids that no call has had yet, by their text. */
  #unsentIds = new Map();
  /** The readings that the channel has taken, which confirms nothing. */
  #appended = new Map();
  /** Writes to the channel of a sidecar that has taken one of this run's reports. */
  #append;
  #channelPath;
  #run;
  #started = `${(BigInt(now()) * 1_000_000n + (nanoseconds() % 1_000_000n)).toString(16).padStart(16, '0')}${randomBytes(2).toString('hex')}`;
  #process = '';
  #earlier;
  /** The keys of earlier draws, by each of their parts. */
  #keys = new Map();
  /** The keys of `ids` that the sidecar may have. */
  #reported = new Set();
  #counters = new Map();
  #repeats = new Map();
  #follows = true;
  #mayHaveLeft = false;
  #tries = 0;
  #replyBytes = 0;
  #isBehind;
  /** The libraries' modules that have waited. */
  #waiters = new Set();
  /** The newest readings of the other modules, each with its module, by key. */
  #unsentReadings = new Map();
  /** By a library's line, the newest dates that it has made and that are not recorded, each as key and value. */
  #unsentDates = new Map();
  /** How the draws begin that no earlier run has had, in hex. */
  #newBytes = new Map();
  #ciphertexts = 0;
  #mayEncrypt;

  constructor(run) {
    this.#run = run;
    [this.#mayEncrypt, this.#isBehind] = [!run.rerun, run.rerun];
  }

  /** This process's name among those of the task: that of the earlier one whose place it takes. */
  get process() {
    this.#fetchNow();
    return (this.#process ||= `${scopeOf(this.#run)}.${this.#started}`);
  }

  #counted(place) {
    const count = (this.#counters.get(place) ?? -1) + 1;
    this.#counters.set(place, count);
    return `${place}-${count}`;
  }

  /** Returns a key that costs little: by line and by order. */
  lineKey([frame], kind) {
    const file = frame.getFileName().replace(/^.*\/|\?.*$| /g, '');
    return this.#counted(`${file}:${frame.getLineNumber()}:${frame.getColumnNumber()}:${kind}`);
  }

  /** Returns the key of a draw of the agent's: by its site and that of its caller. A reading has a second part. */
  ownKey(frames, kind) {
    if (proxy.COMMAND) return this.lineKey(frames, kind);
    const names = frames.slice(0, 2).map((each) => sites.siteOf(each));
    const places = [digest([kind, names]), ...(/^(now|tick)/.test(kind) ? [digest([kind, names[0]])] : [])];
    return places.map((each) => this.#counted(each)).join(' ');
  }

  #exceeds(name, limit) {
    const count = (this.#repeats.get(name) ?? 0) + 1;
    this.#repeats.set(name, count);
    return count > limit;
  }

  /** Counts a draw, and returns whether its line has drawn too often since the run's last call. */
  isRepeated([frame]) {
    return this.#exceeds(lineOf(frame), REPEATS_MAX);
  }

  /** Counts a draw from a source, and returns whether the stack has been read too often for that. */
  isBusy(source) {
    return this.#exceeds(source, STACKS_MAX);
  }

  /** Takes the place of an earlier process, once. Without its values an effect diverges, which is safe. */
  fetch() {
    return (this.fetched ??= this.askLater({ scope: scopeOf(this.#run) }).then((answer) => this.#take(answer)));
  }

  #fetchNow() {
    if (this.#earlier || this.fetched || !this.#run.rerun) return;
    this.fetched = true;
    this.#take(this.#ask({ scope: scopeOf(this.#run) }));
  }

  #take({ values, process = '', longest_wait_ms: longestWaitMs = 0 }) {
    this.longestWaitMs = longestWaitMs;
    if (!values) proxy.note('a re-run draws new values, because the recorded ones cannot be fetched');
    [this.#earlier, this.#process] = [new Map(Object.entries(values ?? {})), process];
    for (const key of this.#earlier.keys()) for (const part of key.split(' ')) this.#keys.set(part, key);
  }

  /** Returns the key and value of the earlier draw for a key, once, and only while the run follows its journal. */
  earlier(key, isSecret = false) {
    if (!this.#run.rerun) return undefined;
    this.#fetchNow();
    const found = key.split(' ').map((each) => this.#keys.get(each)).find((each) => this.#earlier?.has(each));
    if (found === undefined || !this.#follows) return undefined;
    if (this.#mayHaveLeft || isSecret) this.#mayHaveLeft = !('follows' in this.#ask({}));
    if (this.#mayHaveLeft || !this.#follows) return undefined;
    const value = this.#earlier.get(found);
    this.#earlier.delete(found);
    Draws.#hasReplayedSecret ||= isSecret;
    return value === null ? undefined : [found, value];
  }

  /** Returns the key of a read's next reply, and an earlier run's reply. It has the whole request, so no miss voids it. */
  nextReply(request) {
    const key = this.#counted(request);
    this.#fetchNow();
    return [key, this.#earlier?.get(key)];
  }

  /** Drops the earlier runs' replies, which a live write may have outdated. */
  forgetReplies() {
    for (const key of this.#earlier?.keys() ?? []) if (key.startsWith('redis:')) this.#earlier.delete(key);
  }

  /** Whether some work of a re-run has really run again, or nobody can tell. It blocks. */
  hasRedone() {
    return this.#ask({}).has_redone ?? true;
  }

  /** Keeps the reply to a read for the next report. */
  noteReply(key, reply, size) {
    this.note(key, reply);
    if ((this.#replyBytes += size + key.length) > REPLY_BYTES_MAX) this.flush();
  }

  /** Returns the earlier draws that this run has not been given. */
  earlierValues() {
    this.#fetchNow();
    return [...(this.#earlier?.values() ?? [])];
  }

  /** Whether a re-run has yet to repeat a recorded step. It may block. */
  isBehind() {
    if (this.#isBehind && this.#follows && this.#mayHaveLeft) this.#mayHaveLeft = !('follows' in this.#ask({}));
    return this.#isBehind && this.#follows;
  }

  /** Lets all further waits of a re-run keep their length. */
  keepWaits() {
    this.longestWaitMs = 0;
    if (this.waits) this.waits.mayShorten = false;
  }

  /** Whether the sidecar has taken none of the last reports, as for a run that has ended. */
  get hasEnded() {
    return this.#tries >= TRIES_MAX;
  }

  #read(text) {
    const answer = text?.startsWith('{') ? JSON.parse(text) : {};
    this.#channelPath = answer.channel;
    this.#follows &&= answer.follows ?? true;
    this.#isBehind = answer.is_behind ?? this.#isBehind;
    if (text) this.#tries = 'follows' in answer ? 0 : this.#tries + 1;
    return answer;
  }

  #ask(request) {
    return this.#read(proxy.askNow(PATH, this.#run.token, JSON.stringify(request)));
  }

  /** Returns a promise of the sidecar's answer, which is {} if there is none. */
  askLater(request) {
    return proxy.ask(PATH, this.#run.token, JSON.stringify(request)).then((text) => this.#read(text), () => ({}));
  }

  /** Returns the value of a draw of the agent's: an earlier run's, or else the new one, which is JSON. */
  own(frames, kind, value, table = this.values) {
    return this.#drawn(this.ownKey(frames, kind), value, table);
  }

  /** Like `own`, for a source whose draws are told apart only by their order. */
  inOrder(source, value) {
    return this.#drawn(this.#counted(source), value, this.values);
  }

  #drawn(key, value, table) {
    const found = this.earlier(key);
    if (!found) this.note(key, value, table);
    return found ? found[1] : value;
  }

  /** Keeps a new draw for the next report. */
  note(key, value, table = this.values) {
    table.set(key, value);
    this.#tries = 0;
  }

  /** Like `own`, for an id. With `isGiven`, it is an earlier run's id, and stays. */
  ownId(frames, kind, id, isGiven = false) {
    if (this.isRepeated(frames)) return id;
    const key = this.ownKey(frames, kind);
    const [, found] = this.earlier(key) ?? [];
    // An id that was in a call is given by that call's key.
    const isTaken = () => this.#run.given.has(found) || Object.values(this.#run.recorded ?? {}).includes(found);
    if (found && (found === id || !(isGiven || isTaken()))) return this.#run.given.add(found) && found;
    this.note(key, id);
    this.ids.set(id, key);
    return id;
  }

  /** Returns the value of a library's draw. Only one that has occurred somewhere has been recorded. */
  ofLibrary(frames, kind, value, isForDate = false) {
    const key = this.lineKey(frames, kind);
    const draw = this.earlier(key) ?? [key, value];
    this.#run.remember(this.sources, draw[1], [...(this.sources.get(draw[1]) ?? []).slice(1 - SOURCES_MAX), draw]);
    if (typeof value === 'string' && draw[1] === value) this.#run.remember(this.#unsentIds, value, key);
    if (kind === 'now' && draw[1] === value) this.noteLibrarysReading(frames, key, value);
    if (isForDate && draw[1] === value) {
      const line = withoutCount(key);
      this.#unsentDates.set(line, [...(this.#unsentDates.get(line) ?? []).slice(1 - LINE_DATES_MAX), draw]);
    }
    return draw[1];
  }

  /**
   * Records the earlier dates of the lines that have made the times in a row. A library may keep its stamps in
   * order, and would not accept a replayed time after a real one.
   */
  noteDatesBefore(times) {
    for (const [key] of times.flatMap((each) => this.sources.get(each) ?? [])) {
      for (const draw of this.#unsentDates.get(withoutCount(key)) ?? []) this.note(...draw, this.clocks);
      this.#unsentDates.delete(withoutCount(key));
    }
  }

  /**
   * Keeps a library's reading. It is recorded if its module waits, since it may end a time budget. Another module of
   * that library may sign requests with the clock.
   */
  noteLibrarysReading(frames, key, value) {
    const module = moduleOf(frames[0]);
    if (!this.#waiters.has(module)) {
      const unsent = this.#unsentReadings.set(key, [module, value]);
      if (unsent.size > UNSENT_READINGS_MAX) unsent.delete(unsent.keys().next().value);
    } else if (!this.isRepeated(frames)) this.ticks.set(key, value);
  }

  /** Notes that a library's code waits, so that its module's readings are recorded. */
  noteWaiter(frame) {
    const waiter = moduleOf(frame);
    if (!waiter || this.#waiters.has(waiter)) return;
    this.#waiters.add(waiter);
    for (const [key, [module, value]] of this.#unsentReadings) if (module === waiter) this.ticks.set(key, value);
  }

  /**
   * Keeps the agent's new reading of a monotonic clock. A line's first one after a call may stamp that call's answer.
   * The others must not hold up each token.
   */
  noteTick([frame], key, value) {
    if (this.#repeats.get(lineOf(frame)) === 1) this.note(key, value, this.clocks);
    else this.ticks.set(key, value);
  }

  /** Returns the readings that the sidecar has not confirmed. */
  readings() {
    return this.ticks.size || this.#appended.size ? new Map([...this.#appended, ...this.clocks, ...this.ticks]) : this.clocks;
  }

  /** Notes a draw that was not replayed. */
  noteNewBytes(bytes) {
    if (this.#mayEncrypt || bytes.length < NONCE_BYTES_MIN) return;
    this.#run.remember(this.#newBytes, bytes.toString('hex', 0, NONCE_BYTES_MIN), true);
  }

  /**
   * Whether the agent may have a ciphertext: an earlier run has made the same, or its key or nonce is new. Any other
   * may be derived from a replayed secret, so the sidecar decides.
   */
  admitsCiphertext(parameters, digest) {
    const isNoted = this.#ciphertexts++ < REPEATS_MAX;
    if (this.#mayEncrypt && !isNoted) return true;
    this.#fetchNow();
    const key = `cipher:${digest()}`;
    if (this.#keys.has(key)) return true;
    const isNew = parameters.some((_, at) => this.#newBytes.has(parameters.toString('hex', at, at + NONCE_BYTES_MIN)));
    if (Draws.#hasReplayedSecret && !(this.#mayEncrypt || isNew)) {
      if (!('follows' in this.#ask({ encrypts: true }))) return false;
      this.#mayEncrypt = true;
    }
    if (isNoted) this.note(key, 1);
    return true;
  }

  /** Records the libraries' ids that a call or a command has. */
  noteIdsIn(text) {
    for (const [id, key] of [...this.#unsentIds].slice(-UNSENT_IDS_MAX).filter(([each]) => text.includes(each))) {
      this.#unsentIds.delete(id);
      this.note(key, id);
    }
  }

  /** Returns the members of DHP-Fresh for a call that is being made now. */
  reportOfCall(text, headers, body, varying) {
    [this.#mayHaveLeft, this.stream, this.calls] = [true, undefined, this.calls + 1];
    this.#repeats.clear();
    this.#reported = new Set(this.ids.values());
    const [secrets, texts] = occurrences.secretsIn(this.secrets, text, headers, body);
    if (JSON.stringify(this.#report() ?? 0).length > HEADER_BYTES_MAX) this.flush();
    const drawn = this.#report({ ...secrets, reached: occurrences.sourcesOf(this.sources, varying), left: this.#leftIn(text) });
    // Otherwise these draws are not replayed.
    const fits = JSON.stringify([drawn, texts]).length <= 2 * HEADER_BYTES_MAX;
    if (!fits) this.flush();
    return { ...(drawn && fits && { drawn }), ...(texts.length && { secrets: fits ? texts : texts.slice(0, 16) }) };
  }

  /** Returns the libraries' draws that the previous turn has left in memory, and that a call now has. */
  #leftIn(text) {
    const { previous } = this.#run;
    const found = previous?.draws && this.calls <= LEFT_CALLS ? occurrences.inQuestion(previous, previous.draws.sources, text) : [];
    return new Map(found.filter(([key]) => !previous.sent.has(key)).slice(0, LEFT_MAX));
  }

  /** Reports the draws that an output may depend on. */
  beforeOutput(output) {
    if (this.hasEnded) return;
    // The answer to a poll comes here for each recent run.
    const hasNews = this.clocks.size || this.values.size || this.secrets.length || output.isQuestion;
    if (!hasNews && !(this.ids.size && output.taskIds.some((id) => this.ids.has(id)))) return;
    for (const [id, key] of [...this.ids].filter(([each]) => output.hasOnlyAsAddress(each))) {
      this.ids.delete(id);
      if (!this.#reported.has(key)) this.values.delete(key);
      else if (output.taskIds.includes(id)) this.note(key, null); // a second task must not get the same id
    }
    const unsent = this.secrets.filter((each) => !each.isReported);
    const [secrets] = unsent.length ? occurrences.secretsIn(unsent, output.content, '', Buffer.alloc(0)) : [{}];
    const asked = output.isQuestion ? occurrences.inQuestion(this.#run, this.sources, output.content) : [];
    for (const [key, value] of asked) this.note(key, value);
    if (!secrets.secrets?.size && !output.isQuestion && this.#appendReadings()) return;
    if (!this.flush(secrets)) return;
    for (const each of unsent) each.isReported = secrets.secrets.has(each.key);
    if (this.#channelPath) this.#append = runs.using(null, () => proxy.openChannel(this.#channelPath));
  }

  /** Sends the new draws without waiting, if all are readings. Returns whether that has worked. */
  #appendReadings() {
    if (!this.#append || this.values.size) return false;
    const readings = [...this.clocks, ...this.ticks];
    const line = JSON.stringify({ token: this.#run.token, process: this.process, clocks: Object.fromEntries(readings) });
    if (readings.length && (line.length > HEADER_BYTES_MAX || !this.#append(line))) return false;
    for (const [key, value] of readings) this.#appended.set(key, value);
    for (const each of [this.clocks, this.ticks]) each.clear();
    return true;
  }

  /** Sends the unconfirmed draws to the sidecar, and returns whether it has them. It blocks. */
  flush(secrets = {}) {
    const report = this.#report(secrets);
    if (report && !('follows' in this.#ask(report))) return false;
    for (const each of [this.clocks, this.ticks, this.values, this.#appended]) each.clear();
    this.#replyBytes = 0;
    if (report?.waits) this.waits.confirm(report.waits);
    this.ids = new Map([...this.ids].slice(-IDS_KEPT));
    this.#reported = new Set(this.ids.values());
    return true;
  }

  #report(more = {}) {
    const all = { clocks: this.readings(), values: this.values, waits: this.waits?.unconfirmed(), ...more };
    const members = Object.entries(all).filter(([, each]) => each?.size);
    if (!members.length) return undefined;
    return { process: this.process, ...Object.fromEntries(members.map(([name, each]) => [name, Object.fromEntries(each)])) };
  }
}

/** Returns a run's draws, or undefined within a recorded function, which a re-run does not repeat. */
const drawsOf = (run) => (run.token.startsWith('fn') ? undefined : (run.draws ??= new Draws(run)));

let isNested = false;

/** Calls a generator of ids, whose own draws are then left alone. */
function whole(action) {
  const before = isNested;
  isNested = true;
  try {
    return action();
  } finally {
    isNested = before;
  }
}

/** Returns the result of `action` for the current run's draws, or undefined if it has none or the action fails. */
function withDraws(action) {
  const run = isNested ? null : runs.current();
  const draws = run && drawsOf(run);
  if (!draws) return undefined;
  isNested = true; // `guarded` and `whole` would add four frames to each reading of the stack
  try {
    return action(draws, run);
  } catch (error) {
    noteFailure('a drawn value', error);
    return undefined;
  } finally {
    isNested = false;
  }
}

/** Returns the id that the caller of `above` gets in place of a new one. */
function drawnId(above, kind, id) {
  const chosen = withDraws((draws) => {
    const asker = draws.isBusy(kind) ? undefined : askerOf(above);
    return asker && (asker.isOwn ? draws.ownId(asker.frames, kind, id) : draws.ofLibrary(asker.frames, kind, id));
  });
  return chosen ?? id;
}

/** Replaces a function that returns an id as text. With arguments, it may not be random. */
function generateWhole(original, args) {
  const id = whole(() => Reflect.apply(original, this, args));
  return typeof id === 'string' && !args.length ? drawnId(generateWhole, original.name, id) : id;
}

/** Reports draws before a part of a response is written. A poll or a subscription has no run, and may show any's. */
function beforeOutput(run, data) {
  if (!(typeof data === 'string' || data instanceof Uint8Array) || !data.length) return;
  guarded('an output', () => {
    for (const each of run ? [run] : runs.all()) each.databases?.flush();
    const output = new occurrences.Output(data);
    whole(() => (run ? [run] : runs.all()).forEach((each) => each.draws?.beforeOutput(output)));
  });
}

module.exports = { REPEATS_MAX, drawsOf, whole, withDraws, drawnId, generateWhole, beforeOutput };
