// The runs that this process works for, and which of them the current code belongs to.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');
const foreign = require('./foreign.cjs');
const proxy = require('./proxy.cjs');

const VALUES_MAX = 8192;
const RUNS_MAX = 1024;
const IDS_PATH = '/.dhp/ids';

/** One run of a task, and the fresh values that it has made in this process. */
class Run {
  /** Whether the whole process was started for it. */
  isInherited = false;
  counters = new Map();
  /** The ids of earlier runs, by key. Undefined until they are fetched. */
  recorded;
  /** The recorded ids that this run has got again. */
  given = new Set();
  /** The ids that the agent's own code has asked for. */
  ownIds = new Map();
  /** The run of the turn before it, whose values the agent may remember. */
  previous;
  /** Stands for its conversation, whose runs in this process share it. */
  conversation = {};
  /** How many HTTP calls, statements and Redis commands it has made. */
  calls = 0;
  /** Its `Draws`, once it has any. */
  draws;
  /** Its `RunDatabases`, once it has used one. */
  databases;
  /** Its `Bursts`, once it has written to one. */
  bursts;
  /** The run's ids by key, oldest first. */
  ids = new Map();
  /** By key, the ids that its A2A server has made, such as the id of its task. */
  serverIds = new Map();
  /** Renderings of the clock and ids that are not replayed, each with its longest run of digits. */
  texts = new Map();
  /** The readings of the clock, each with whether only libraries took it. */
  milliseconds = new Map();
  /** The keys and texts that have occurred in a call. They are never forgotten. */
  sent = new Set();
  /** The files that it must not read without the sidecar's word. */
  watched = [];

  /** `scope` tells this process's keys from those of the run's other processes. */
  constructor(token, scope = '', rerun = false) {
    Object.assign(this, { token, scope, rerun });
  }

  /** Adds to one of the run's tables. A full table loses its older half, except what has been sent. */
  remember(table, key, value) {
    if (table.set(key, value).size % VALUES_MAX) return;
    for (const old of [...table.keys()].slice(0, -VALUES_MAX / 2)) if (!this.sent.has(old)) table.delete(old);
  }

  setRecorded(answer) {
    const { ids = {}, watched = [] } = JSON.parse(answer);
    this.watched = watched;
    this.recorded = ids;
  }

  /** Fetches the ids of earlier runs. Without them an effect diverges, which is safe. */
  async fetchIds() {
    this.rerun = true;
    try {
      this.setRecorded(await proxy.ask(IDS_PATH, this.token));
    } catch (error) {
      this.recorded ??= {};
      proxy.note(`a re-run makes new ids, because the recorded ones cannot be fetched: ${error.code ?? error.message}`);
    }
  }

  /** Like `fetchIds`, in a child process, which cannot wait for a promise. */
  fetchIdsNow() {
    this.recorded = {};
    this.setRecorded(proxy.askNow(IDS_PATH, this.token));
  }
}

/** Code that has taken an item from a queue: the run that started it, and the one that it works for now. */
class Worker {
  constructor(own, run) {
    Object.assign(this, { own, run });
  }
}

/** A run's code below an incoming `message`, or in its A2A server's task store. */
class Part {
  constructor(run, members) {
    Object.assign(this, { run, ...members });
  }
}

const storage = new AsyncLocalStorage();
const known = new Map();
let inherited = null;
let onFirstMessage;

/** Returns the run that the calling code works for, or null. */
function current() {
  const store = storage.getStore();
  return store === undefined ? inherited : store instanceof Worker || store instanceof Part ? store.run : store instanceof Run ? store : null;
}

/** Returns the incoming request without a run that the calling code descends from, or null. */
function request() {
  const store = storage.getStore();
  return store instanceof foreign.Request ? store : null;
}

/** Whether one of the hook's adapters has called this code, which is therefore no use of the agent's. */
const isInAdapter = () => storage.getStore() === null;

/** Whether the calling code is middleware: it precedes the first read of the body of its run's message. */
function isInMiddleware() {
  const message = storage.getStore()?.message;
  return message?.readableFlowing === null && !message.readableDidRead;
}

const isInTaskStore = () => Boolean(storage.getStore()?.isTaskStore);

/** Set once a Redis client is in use, so that a rate limiter's count of a poll is no step. */
const polls = { haveNoRun: false };

/** Whether the calling code answers a request for the card, or one of A2A without a run, such as a poll. */
const isInProbe = () => Boolean(storage.getStore()?.isProbe);

/** Makes the calling code go on as a worker that has taken an item of this run. */
function serve(producer) {
  const own = isServing() ? storage.getStore().own : current();
  storage.enterWith(new Worker(own, own === null || own === producer ? producer : null));
}

const isServing = () => storage.getStore() instanceof Worker;

/** Calls `action`, and makes it and all that it starts work for a run or a request, for an adapter (null), or for none (false). */
const using = (run, action) => storage.run(run, action);

/** Makes the whole process work for the run that started it. */
function inherit(run) {
  inherited = Object.assign(run, { isInherited: true });
}

/** Whether this process has been sent a run's message. */
const hasServed = () => known.size > 0;

/** Returns the runs whose messages this process has received. */
const all = () => [...known.values()];

function beforeFirstMessage(action) {
  onFirstMessage = action;
}

/** Returns the run that a request's DHP-Run header names, or null. `after` is its DHP-After. */
function ofMessage(token, after) {
  if (typeof token !== 'string' || !/^[0-9a-z]{1,128}$/i.test(token) || foreign.TOKEN.test(token)) return null;
  if (!hasServed()) onFirstMessage?.();
  const run = known.get(token) ?? new Run(token);
  const previous = known.get(after);
  if (previous && !known.has(token)) [run.previous, previous.previous] = [previous, undefined];
  run.conversation = previous?.conversation ?? run.conversation;
  known.delete(token);
  if (known.set(token, run).size > RUNS_MAX) known.delete(known.keys().next().value);
  return run;
}

module.exports = { Run, Part, current, request, isInAdapter, isInMiddleware, isInTaskStore, isInProbe, polls, serve, isServing, using, inherit, hasServed, all, beforeFirstMessage, ofMessage };
