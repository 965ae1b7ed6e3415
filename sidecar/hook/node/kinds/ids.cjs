// Gives each randomUUID() of a run a key that a re-run derives again, and returns the recorded id for that key.
'use strict';

const crypto = require('node:crypto');
const { askerOf } = require('./askers.cjs');
const { drawsOf, whole } = require('./draws.cjs');
const { HOOK, allFrames, memoized, noteFailure } = require('../core/patching.cjs');
const runs = require('../core/runs.cjs');
const sites = require('./sites.cjs');

const { createHash } = crypto; // a test may spy on it
/** Begin the key of a site, and that of a site in a large script. */
const [BY_SITE, BY_EXCERPT] = ['s', 'sx'];
/** The code that names an A2A server's own tasks and contexts. A second task must not get the same id. */
const SERVER = /@a2a-js\/sdk\/dist\/server\//;

/** Returns the frames of the calling code, without those of Node, the hook and the uuid package. */
const callers = (all) => all.filter((frame) => isCaller(frame.getFileName() ?? 'node:') && !frame.isAsync());
const isCaller = memoized((file) => !(file.startsWith('node:') || file.startsWith(HOOK) || file.includes('/node_modules/uuid/')));

const digest = (value) => createHash('sha256').update(JSON.stringify(value)).digest('hex').slice(0, 16);

/** Returns the two names of a place: by a run's scope, the site that asks for an id, and the site of its caller. */
function namePlace(scope, ...found) {
  const [[exact, moved = ''], names] = [scope.split('_'), found.filter(Boolean)];
  const prefix = names.some(sites.isExcerpt) ? BY_EXCERPT : BY_SITE;
  return [exact, moved].map((part) => prefix + digest([part, names]));
}
const placesOf = memoized((scope) => memoized((site) => memoized((caller) => namePlace(scope, site, caller))));

function counted(run, place) {
  const count = (run.counters.get(place) ?? -1) + 1;
  run.counters.set(place, count);
  return `${place}-${count}`;
}

/**
 * Returns the keys of the calling code: where it is, and how often it has been there. V8 does not show arguments.
 * The two differ only under a Python parent; see its `next_keys`.
 */
function nextKeys(run, [frame, caller] = callers(allFrames(18, nextKeys))) {
  const [exact, moved] = placesOf(run.scope)(frame && sites.siteOf(frame))(caller && sites.siteOf(caller));
  const key = counted(run, exact);
  return [key, moved === exact ? key : counted(run, moved)];
}

/**
 * Returns the id for an A2A server. The sidecar offers an earlier run's only if the agent has no such task.
 * @type {(run: import('../core/runs.cjs').Run, frame: NodeJS.CallSite, id: string) => string}
 */
function serverId(run, frame, id) {
  const key = `a2a:${frame.getFunctionName()}:${frame.getLineNumber()}:${frame.getColumnNumber()}`;
  if (run.serverIds.has(key)) return id;
  const old = run.recorded?.[key];
  const isFree = old && !runs.all().some((each) => each.texts.has(old));
  if (isFree) run.given.add(old);
  return run.serverIds.set(key, isFree ? old : id).get(key);
}

function replayed(run, id, all) {
  const frames = callers(all);
  if (SERVER.test(frames[0]?.getFileName())) {
    const chosen = serverId(run, frames[0], id);
    run.remember(run.texts, chosen, '');
    return chosen;
  }
  const keys = nextKeys(run, frames);
  if (run.rerun && !run.recorded) run.fetchIdsNow();
  // Several processes of one command have the same scope.
  const draws = drawsOf(run);
  const own = run.scope && draws ? keys.map((each) => `${each}@${draws.process}`) : keys;
  const isFree = (each) => each && !run.given.has(each);
  let chosen = (run.recorded && [...own, ...keys].map((key) => run.recorded[key]).find(isFree)) ?? id;
  const asker = draws && askerOf(generate, 6, all.slice(0, 6));
  if (asker?.isOwn || asker?.writesFiles) {
    chosen = draws.ownId(asker.frames, 'uuid4', chosen, chosen !== id);
    run.remember(run.ownIds, chosen, true);
  } else if (chosen === id) {
    chosen = [draws?.earlier(own.slice(0, 2).join(' '))?.[1]].find(isFree) ?? id; // it may have been in a question
  }
  if (chosen !== id) run.given.add(chosen);
  for (const key of own.reverse()) run.remember(run.ids, key, chosen);
  return chosen;
}

let nested = false;

function generate(original, args) {
  if (nested) return original.apply(this, args); // one generator may call another
  nested = true;
  let id;
  try {
    id = whole(() => original.apply(this, args));
    const run = runs.current();
    const isRandom = typeof id === 'string' && !args[0]?.random && !args[0]?.rng;
    return run && isRandom ? replayed(run, id, allFrames(7, generate)) : id;
  } catch (error) {
    if (id === undefined) throw error; // the original's
    noteFailure('an id', error);
    return id;
  } finally {
    nested = false;
  }
}

module.exports = { generate, nextKeys };
