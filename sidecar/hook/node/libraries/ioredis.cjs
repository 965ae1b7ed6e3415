// @ts-check
// Covers ioredis and iovalkey. A step has the parser's replies, so the client converts a replayed one as it does a live one.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');
const { existsSync } = require('node:fs');
const { need, onLoad, wrap } = require('../core/patching.cjs');
const { Connection, isOfConnection } = require('../kinds/redis.cjs');
const runs = require('../core/runs.cjs');

/** @typedef {(this: any, original: Function, args: any[]) => any} Replacement */

/** @type {WeakMap<object, Connection | null>} By a client's options, which a proxy around it has too. */
const connections = new WeakMap();
/** The commands that a client has been given. It sends them again from its queues, as it does alone. */
const given = new WeakSet();
/** Is set in the events of a socket that a run has opened. The run's steps wait for its handshake. */
const inSocket = new AsyncLocalStorage();
/** @type {any[][] | undefined} The arguments of `sendCommand` for the pipeline that is being executed. */
let collected;

const ignore = () => {};
/** @param {any} command */
const wordsOf = (command) => [command.name, ...command.args];

/**
 * Sends a command, and returns its reply before the client converts it.
 * @param {any} command @param {() => void} send
 */
function intercepted(command, send) {
  return new Promise((resolve) => {
    Object.assign(command, { resolve, reject: resolve });
    send();
  });
}

/** @param {any} exported @param {any} file */
function cover({ default: Redis }, file) {
  const [{ default: Command }, { default: Pipeline }] = [file.require('./Command'), file.require('./Pipeline')];
  const hasDecoder = existsSync(`${file.path}/resp/errors.js`); // from version 6 on
  const classes = { ...file.require('redis-errors'), ...(hasDecoder && file.require('./resp/errors')) };
  need(Redis, 'options', 'status');
  need(Command, 'args', 'name', 'promise', 'reject', 'resolve');
  const { sendCommand } = Redis.prototype;
  /** @param {any} client @param {any[]} args */
  const sendNow = (client, args) => given.add(args[0]) && runs.using(null, () => sendCommand.apply(client, args));

  /** Returns null for a client whose server may change. Its socket is an unrecorded use. @param {any} client */
  function connectionOf(client) {
    const { options } = client;
    if (!connections.has(options)) {
      const send = (/** @type {any} */ command) => intercepted(command, () => sendNow(client, [command]));
      /** @type {import('../kinds/redis.cjs').Driver} */
      const driver = {
        ask: (commands) => Promise.all(commands.map(([name, ...args]) => send(new Command(name, args)))),
        peer: () => (client.stream?.remotePort ? `${client.stream.remoteAddress}:${client.stream.remotePort}` : ''),
        classes,
        ServerError: classes.ReplyError,
        hasBuffers: true,
        hasStringNumbers: options.stringNumbers,
      };
      const mayChange = client.isCluster || options.sentinels || options.Connector;
      connections.set(options, mayChange ? null : new Connection(options, options.db, driver));
    }
    return connections.get(options);
  }

  /** @param {any} client @param {any[][]} calls @param {() => Promise<unknown>} result */
  function carry(client, calls, result) {
    const settlers = calls.map(([{ resolve, reject }]) => ({ resolve, reject }));
    if (client.status === 'wait') client.connect().catch(ignore); // or its events would count as the hook's
    return connectionOf(client)?.carry({
      commands: calls.map(([command]) => wordsOf(command)),
      pass() {
        for (const each of calls) sendNow(client, each);
        return result();
      },
      send: () => Promise.all(calls.map(async ([command, ...rest]) => {
        const reply = await intercepted(command, () => sendNow(client, [command, ...rest]));
        // The client would send the script's text from a stack that does not show its caller.
        const isMissing = command.constructor !== Command && reply instanceof Error && reply.message.startsWith('NOSCRIPT');
        return isMissing ? intercepted(command, () => sendNow(client, [command])) : reply;
      })),
      deliver(replies) {
        for (const [index, [command]] of calls.entries()) {
          const reply = replies[index];
          Object.assign(command, settlers[index]).setReplyContext?.(client.condition ?? client.options);
          if (reply instanceof classes.ReplyError) reply.command ??= { name: command.name, args: command.args };
          command[reply instanceof Error ? 'reject' : 'resolve'](reply);
        }
        return result();
      },
    });
  }

  wrap(Redis.prototype, 'sendCommand', /** @type {Replacement} */ (function (original, args) {
    const [command, stream] = args;
    if (!connectionOf(this)) return original.apply(this, args);
    if (given.has(command) || (!stream && inSocket.getStore() && isOfConnection(wordsOf(command)))) return sendNow(this, args);
    if (stream) return collected ? collected.push(args) && command.promise : original.apply(this, args);
    // A callback handles the error of the command's own promise, but not of another. A script hides its callback.
    const mayHaveCallback = command.callback || command.constructor !== Command;
    /** @type {Promise<unknown> | undefined} */
    let returned;
    returned = carry(this, [args], () => {
      if (mayHaveCallback) returned?.catch(ignore);
      return command.promise;
    });
    return returned;
  }));
  wrap(Pipeline.prototype, 'exec', /** @type {Replacement} */ (function (original, args) {
    const [outer, calls] = [collected, /** @type {any[][]} */ ([])];
    let result;
    try {
      collected = calls;
      result = original.apply(this, args);
    } finally {
      collected = outer;
    }
    return calls.length ? carry(this.redis, calls, () => this.promise) : result;
  }));
  wrap(Redis.prototype, 'connect', /** @type {Replacement} */ (function (original, args) {
    return runs.current() ? inSocket.run(true, () => original.apply(this, args)) : original.apply(this, args);
  }));
  wrap(Redis.prototype, 'disconnect', /** @type {Replacement} */ (function (original, args) {
    const [connection, disconnect] = [connectionOf(this), () => original.apply(this, args)];
    if (connection && !args[0] && !inSocket.getStore()) connection.after(disconnect, true);
    else disconnect();
  }));
  // Such a pipeline would have the commands of several runs, and others in a re-run.
  wrap(file.require('./autoPipelining'), 'shouldUseAutoPipelining', /** @type {Replacement} */ (function (original, args) {
    return !(runs.current() && !args[0].isPipeline && connectionOf(args[0])?.isRecorded) && original.apply(this, args);
  }));
}

/** A cluster sends commands to its nodes from its own queues, without their runs. @param {any} exported */
function coverCluster({ default: Pool }) {
  wrap(Pool.prototype, 'findOrCreate', /** @type {Replacement} */ (function (original, args) {
    const node = original.apply(this, args);
    connections.set((node.redis ?? node).options, null);
    return node;
  }));
}

function install() {
  for (const name of ['ioredis', 'iovalkey']) {
    onLoad(`${name}/built`, 'Redis.js', cover);
    onLoad(`${name}/built/cluster`, 'ConnectionPool.js', coverCluster);
  }
}

module.exports = { install };
