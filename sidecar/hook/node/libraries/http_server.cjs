// Takes the run from the headers of each incoming request, reports its draws before the response, and notes
// where a tool listens.
'use strict';

const net = require('node:net');
const caches = require('../core/caches.cjs');
const { beforeOutput, drawsOf } = require('../kinds/draws.cjs');
const { requestOf } = require('../core/foreign.cjs');
const { ownServers } = require('../kinds/origins.cjs');
const { guarded, replace, wrap } = require('../core/patching.cjs');
const presence = require('../core/presence.cjs');
const proxy = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');

function install() {
  if (proxy.COMMAND) {
    wrap(net.Server.prototype, 'listen', function (original, args) {
      ownServers.add(this);
      return original.apply(this, args);
    });
  }

  // The servers of http, https and http2, and so of gRPC, all inherit this method.
  const parent = Object.getPrototypeOf(net.Server.prototype);
  replace(net.Server.prototype, 'emit', emit);

  function emit(event, ...args) {
    if (event === 'close' || (event === 'error' && !this.listening)) ownServers.delete(this);
    const deliver = () => parent.emit.call(this, event, ...args);
    const isRequest = event === 'request' || event === 'checkContinue';
    const headers = isRequest ? args[0]?.headers : event === 'stream' ? args[1] : undefined;
    if (!headers || !this.listenerCount(event)) return deliver();
    const isPoll = runs.polls.haveNoRun && headers['dhp-poll'];
    const run = isPoll ? null : runs.ofMessage(headers['dhp-run'], headers['dhp-after']);
    // In http2, a request is emitted from within its stream's event.
    const [target, socket] = isRequest ? [args[0].url, args[0].socket] : [headers[':path'], args[0].session?.socket];
    const request = isRequest && args[0].stream ? runs.request() : guarded('a request', () => requestOf(headers, String(target), socket));
    const isProbe = !(proxy.COMMAND || (headers['dhp-run'] && !isPoll)) && (!request || 'dhp-poll' in headers || String(target).includes('/.well-known/agent'));
    const owner = run ?? (isProbe ? Object.assign(request ?? {}, { isProbe }) : request) ?? false;
    if (isProbe) (isRequest ? args[1] : args[0])?.once?.('close', () => (owner.isProbe = false)); // it may have started a worker
    if (run?.previous) drawsOf(run); // its calls may have to report that run's draws
    if ((owner || runs.current()) && typeof args[0]?.emit === 'function' && Object.isExtensible(args[0])) {
      // The events of the request's body come from its socket, which is older than the run.
      wrap(args[0], 'emit', function (original, rest) {
        return runs.using(owner, () => original.apply(this, rest));
      });
    }
    const response = event === 'stream' ? args[0] : args[1];
    for (const name of runs.hasServed() && Object.isExtensible(response) && !args[0].stream ? ['write', 'end'] : []) {
      if (typeof response[name] !== 'function') continue;
      wrap(response, name, function (original, rest) {
        beforeOutput(run, rest[0]);
        guarded('a driver', () => presence.noteDrivers(run));
        return original.apply(this, rest);
      });
    }
    if (request && typeof response?.end === 'function' && Object.isExtensible(response)) {
      response.once?.('close', () => guarded('a request', () => request.abandon()));
      wrap(response, 'end', function (original, rest) {
        guarded('a request', () => request.close());
        return original.apply(this, rest);
      });
    }
    if (!run || (isRequest && args[0].stream)) return runs.using(owner, deliver); // that event has fetched the ids
    caches.onMessage(run);
    const waits = [presence.onMessage(run), ...(headers['dhp-rerun'] === '1' ? [run.fetchIds(), drawsOf(run)?.fetch()] : [])];
    const part = isRequest && args[0].method === 'POST' ? new runs.Part(run, { message: args[0] }) : run;
    if (!waits.some(Boolean)) return runs.using(part, deliver);
    Promise.all(waits).then(([isRefused]) => (isRefused ? response.destroy() : process.nextTick(runs.using, part, deliver)));
    return true;
  }
}

module.exports = { install };
