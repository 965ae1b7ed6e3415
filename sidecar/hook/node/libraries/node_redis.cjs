// @ts-check
// Covers node-redis from version 5 on. A step has the decoder's replies, to which the client applies its transformers.
'use strict';

const { AsyncResource } = require('node:async_hooks');
const background = require('../core/background.cjs');
const { need, onLoad, wrap } = require('../core/patching.cjs');
const { Connection } = require('../kinds/redis.cjs');
const runs = require('../core/runs.cjs');

/** @typedef {(this: any, original: Function, args: any[]) => any} Replacement */

/** @type {WeakMap<object, Connection>} By client. */
const connections = new WeakMap();

/** @param {unknown} reply */
const isError = (reply) => reply instanceof Error;
/** @param {unknown} words */
const isCommand = (words) => Array.isArray(words) && words.every((each) => typeof each === 'string' || Buffer.isBuffer(each));

/** @param {any} exported @param {any} file */
function cover({ default: Client }, file) {
  if (!Client.prototype._executeMulti) return; // the socket of an older version is an unrecorded use
  need(Client, '_executePipeline', '_self', 'options', 'UNWATCH');
  const { prototype } = Client;
  const classes = { ...file.require('../errors'), ...file.require('../RESP/verbatim-string') };
  const { sendCommand } = prototype;

  /** @param {any} view The client, or an object that gives it other options. */
  function connectionOf({ _self: client }) {
    // The client has its own note of WATCH.
    const send = (/** @type {unknown[]} */ words) =>
      (words[0] === 'UNWATCH' ? client.UNWATCH() : sendCommand.call(client, words, { typeMapping: {} }));
    const connection = connections.get(client) ?? new Connection(client.options?.socket ?? {}, client.options?.database, {
      ask: (commands) => Promise.all(commands.map((each) => send(each).catch((/** @type {Error} */ error) => error))),
      peer: () => '',
      classes,
      ServerError: classes.ErrorReply,
    });
    connections.set(client, connection);
    return connection;
  }

  /**
   * The client tells only the first error of a batch.
   * @param {any} client @param {any[]} commands @param {() => Promise<any>} pass
   * @param {(result: any) => any[]} toReplies @param {(replies: any[]) => unknown} toResult
   */
  function carry(client, commands, pass, toReplies, toResult) {
    if (!commands.length || !commands.every(isCommand)) return pass(); // it sends nothing
    /** @type {Error | undefined} */
    let live;
    const failed = (/** @type {Error} */ error) =>
      ((live = error) instanceof classes.WatchError ? toReplies(null) : commands.map((_, index) => (index ? null : error)));
    return connectionOf(client).carry({
      commands,
      pass,
      send: () => pass().then(toReplies, failed),
      deliver: async (replies) => (live || replies.some(isError) ? Promise.reject(live ?? replies.find(isError)) : toResult(replies)),
    });
  }

  wrap(prototype, 'sendCommand', /** @type {Replacement} */ (function (original, [given, ...rest]) {
    const words = Array.isArray(given) ? [...given] : given; // the agent may change them before their turn
    return carry(this, [words], () => original.call(this, words, ...rest), (reply) => [reply], ([reply]) => reply);
  }));
  wrap(prototype, '_executePipeline', /** @type {Replacement} */ (function (original, [[...queued], ...rest]) {
    const commands = queued.map((/** @type {any} */ each) => each.args);
    return carry(this, commands, () => original.call(this, queued, ...rest), (replies) => replies, (replies) => replies);
  }));
  wrap(prototype, '_executeMulti', /** @type {Replacement} */ (function (original, [[...queued], ...rest]) {
    const commands = [['MULTI'], ...queued.map((/** @type {any} */ each) => each.args), ['EXEC']];
    const toReplies = (/** @type {unknown} */ result) => ['OK', ...queued.map(() => 'QUEUED'), result];
    const toResult = (/** @type {unknown[]} */ replies) => replies.at(-1) ?? Promise.reject(new classes.WatchError());
    return carry(this, commands, () => original.call(this, queued, ...rest), toReplies, toResult);
  }));
  for (const name of ['SUBSCRIBE', 'PSUBSCRIBE', 'SSUBSCRIBE', 'MONITOR']) {
    wrap(prototype, name, /** @type {Replacement} */ (function (original, args) {
      const refusal = connectionOf(this).report();
      return refusal ? Promise.reject(refusal) : connectionOf(this).after(() => original.apply(this, args));
    }));
  }
  for (const name of ['close', 'QUIT']) {
    wrap(prototype, name, /** @type {Replacement} */ (function (original, args) {
      return connectionOf(this).after(() => original.apply(this, args));
    }));
  }
  // One write has the commands of several runs. Each has been recorded or reported by now.
  wrap(file.require('./socket').default.prototype, 'write', /** @type {Replacement} */ (function (original, args) {
    return runs.using(null, () => original.apply(this, args));
  }));
}

/** A busy pool calls a function when another run's has ended. @param {any} exported */
function coverPool({ RedisClientPool }) {
  wrap(RedisClientPool.prototype, 'execute', /** @type {Replacement} */ (function (original, [action, ...rest]) {
    return background.withCurrentDoubt(() => original.call(this, typeof action === 'function' ? AsyncResource.bind(action) : action, ...rest));
  }));
}

function install() {
  onLoad('@redis/client/dist/lib/client', 'index.js', cover);
  onLoad('@redis/client/dist/lib/client', 'pool.js', coverPool);
}

module.exports = { install };
