// Tells the sidecar that the hook watches this process, and which of its drivers the hook cannot see into.
'use strict';

const { readlinkSync } = require('node:fs');
const path = require('node:path');
const { adapt, guarded, unsupported, wrap } = require('./patching.cjs');
const proxy = require('./proxy.cjs');
const reports = require('./reports.cjs');
const runs = require('./runs.cjs');

/** The addons that reach their files or servers from native code. */
const DRIVER = /sqlite|libsql|duckdb|lmdb|level|rocksdb|kafka|oracledb|odbc|query_engine|zeromq|libpq|glide/i;

/** The native addons that are loaded, and the libraries that the hook has left alone. */
const drivers = unsupported.names;
/** The drivers that every run at work has been charged with. */
const shared = new Set();
/** How many of Node's own modules have been looked at. */
let listed = 0;
/** By run, the drivers that have been reported. */
const reported = new WeakMap();
let isAnnounced = false;
/** Each of these gets an addon's name and exports, and returns whether it has covered them. */
const adapters = [];
/** Whether an adapter has loaded `node:sqlite`, and reports what it cannot record. */
const builtin = { isCovered: false };

/** Reports the drivers that a run may use. `node:sqlite` shows only in Node's own list. */
function noteDrivers(run) {
  if (!run || proxy.COMMAND) return;
  const known = reported.get(run) ?? reported.set(run, new Set()).get(run);
  for (; listed < process.moduleLoadList.length; listed++) {
    if (process.moduleLoadList[listed] === 'NativeModule sqlite' && !builtin.isCovered) drivers.add('node:sqlite');
  }
  for (const name of [...drivers].filter((each) => !known.has(each))) {
    known.add(name);
    proxy.askNow(`/.dhp/local?${new URLSearchParams({ used: `the driver ${name}` })}`, run.token);
  }
}

/** Makes the reports that must precede a run's work. If that has to wait, returns a promise of whether to drop the message. */
function onMessage(run) {
  if (proxy.COMMAND) return undefined;
  guarded('a driver', () => noteDrivers(run));
  if (isAnnounced) return reports.onMessage();
  const answered = (text) => {
    proxy.reports.isStrict ||= text.includes('"strict"');
    isAnnounced = !text.includes('"again"');
    return text.includes('"refused"');
  };
  // A stalled sidecar may yet refuse the message.
  const failed = (error) => error.message === 'timeout';
  return introduce(run).then(() => proxy.ask(`/.dhp/hook?pid=${process.pid}`, run.token)).then(answered, failed);
}

/** Names this process to the system check. If that fails, `show` says that there was no check. */
async function introduce(run) {
  await reports.sendClaims().catch(() => {}); // first, since the check begins at once
  try {
    const query = new URLSearchParams({ serves: process.pid, namespace: readlinkSync('/proc/self/ns/pid') });
    await proxy.ask(`/.dhp/local?${query}`, run.token);
  } catch {
    // this is not Linux, or the sidecar is down
  }
  reports.onMessage(); // after the claims, or a recorded database's connection would count as an unrecorded use
}

/** Reports a new driver for all runs that are at work, since any of them may use it. */
function onAdded() {
  noteDrivers(runs.current());
  for (const name of [...drivers].filter((each) => !shared.has(each))) {
    shared.add(name);
    if (runs.hasServed() && !proxy.COMMAND) proxy.askNow(`/.dhp/local?${new URLSearchParams({ loaded: `the driver ${name}` })}`, '');
  }
}

/** Reports a driver that is about to do something which its adapter cannot record. */
function noteDriver(name) {
  drivers.add(name);
  guarded('a driver', onAdded);
}

function install() {
  unsupported.onAdded = onAdded;
  wrap(process, 'dlopen', function (original, args) {
    const result = original.apply(this, args);
    const file = String(args[1]).split('node_modules').at(-1);
    const name = file.split(path.sep).findLast((each) => DRIVER.test(each)); // the file may be just index.node
    if (name && !adapt(name, () => adapters.some((cover) => cover(name, args[0].exports)))) drivers.add(name);
    guarded('a driver', onAdded);
    return result;
  });
}

module.exports = { adapters, builtin, install, noteDriver, noteDrivers, onMessage };
