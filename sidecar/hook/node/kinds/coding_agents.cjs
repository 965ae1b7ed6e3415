// Tells the sidecar when a coding agent that this process has started is killed by another process.
//
// `sidecar/recorder/proxy/commands/coding_agents.py` describes the files that name such children.
'use strict';

const { ChildProcess } = require('node:child_process');
const { existsSync, readFileSync, readdirSync, unlinkSync } = require('node:fs');
const { constants } = require('node:os');
const { guarded, wrap } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');

const DIRECTORY = `${process.env.DHP_COMMANDS}/parts`;
const IS_ENABLED = Boolean(process.env.DHP_COMMANDS);
const SIGNALLED_MAX = 4096;
const EXITING = 0x4; // PF_EXITING
/** Positions in /proc/PID/stat after the name. */
const [PARENT, GROUP, FLAGS] = [1, 2, 6];

/** The sidecar may make a child's file only after the signal. */
const signalled = new Set();

function field(pid, position) {
  try {
    return Number(readFileSync(`/proc/${pid}/stat`, 'latin1').split(') ').pop().split(' ')[position]);
  } catch {
    return 0;
  }
}

/** Returns this process's child from which a process descends, or else that process. */
function childAbove(pid) {
  for (let child = pid, parent; (parent = field(child, PARENT)) > 1; child = parent) {
    if (parent === process.pid) return child;
  }
  return pid;
}

/** Notes that this process is about to signal a process, or with a negative number a group. */
function beforeSignal(target, signal) {
  if (signal === 0 || !Number.isInteger(target)) return;
  if (signalled.size > SIGNALLED_MAX) signalled.clear();
  const isForAll = [0, -1, -field(process.pid, GROUP)].includes(target);
  if (proxy.COMMAND && (isForAll || target === process.pid)) return; // it may pass on its own death
  const all = () => (existsSync(DIRECTORY) ? readdirSync(DIRECTORY).map(Number) : []);
  for (const pid of isForAll ? all() : [childAbove(Math.abs(target))]) {
    if (field(pid, FLAGS) & EXITING) continue; // the signal comes too late to be the cause
    signalled.add(pid);
    try {
      unlinkSync(`${DIRECTORY}/${pid}`);
    } catch {
      // It is no coding agent.
    }
  }
}

/** Reports a child's end by a signal, and waits until the sidecar has given its run up. */
function afterExit(pid, code, signal) {
  if (!IS_ENABLED || signalled.delete(pid) || !(signal || code > 128)) return;
  guarded('the end of a child process', () => {
    const status = signal ? -constants.signals[signal] : code;
    if (existsSync(`${DIRECTORY}/${pid}`)) proxy.askNow(`/.dhp/ended?pid=${pid}&status=${status}`);
  });
}

/** Watches a child that has been started. */
function watch(child) {
  if (!IS_ENABLED || !child.pid || !child._handle?.onexit) return;
  const { pid } = child;
  wrap(child._handle, 'onexit', function (original, args) {
    afterExit(pid, ...args);
    return original.apply(this, args);
  });
}

function install() {
  if (!IS_ENABLED) return;
  wrap(ChildProcess.prototype, 'kill', function (original, args) {
    if (this?._handle) guarded('a signal', () => beforeSignal(this.pid, args[0]));
    return original.apply(this, args);
  });
  wrap(process, '_kill', function (original, args) {
    guarded('a signal', () => beforeSignal(Number(args[0]), args[1]));
    return original.apply(this, args);
  });
}

module.exports = { afterExit, watch, install };
