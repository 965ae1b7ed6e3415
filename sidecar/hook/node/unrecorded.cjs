// Tells the sidecar, once for each run and address, of a connection that does not lead through the proxy.
'use strict';

const { guarded } = require('./patching.cjs');
const proxy = require('./proxy.cjs');

const ADDRESSES_MAX = 64;

/** By run, the addresses that have been reported. */
const reported = new WeakMap();

/**
 * Reports that a run is about to write to a server, which has a `path`, or a `host` and a `port`. A command's
 * connections are observed from outside. Returns an error if the run must not do that.
 */
function beforeUse(server, run) {
  if (!run || !server || proxy.COMMAND || proxy.isAt(server)) return undefined;
  let address = server.path ?? proxy.authorityOf(server);
  const known = reported.get(run) ?? reported.set(run, new Set()).get(run);
  if (!known.has(address) && known.size >= ADDRESSES_MAX) address = 'further addresses';
  if (known.has(address)) return undefined;
  const report = () => proxy.report('unrecorded', { address: address.replace('\0', '@') }, run.token);
  const error = guarded('a connection that is not recorded', report)?.error;
  if (!error) known.add(address);
  return error;
}

module.exports = { beforeUse };
