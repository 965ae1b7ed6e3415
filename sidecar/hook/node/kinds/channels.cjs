// @ts-check
// The connections on which the hook asks the sidecar about databases.
//
// A conversation is written once, as a generator that yields where it would await. It yields another such
// generator, or the result of a call. `awaited` runs it for a driver whose calls return promises, and `blocking`
// for any other.
'use strict';

const frames = require('../core/frames.cjs');
const proxy = require('../core/proxy.cjs');
const { isGeneratorObject } = require('node:util').types;

const PATH = '/.dhp/database';

class Channel {
  /** @param {any} connection From `frames.take`. */
  constructor(connection) {
    this.frames = connection;
  }

  static async take() {
    return new Channel(await frames.take(PATH));
  }

  /**
   * Asks on any free channel.
   * @param {object} request
   */
  static async ask(request) {
    const channel = await Channel.take();
    return channel.ask(request).finally(() => channel.release());
  }

  /**
   * Returns the answer to a request, or throws the sidecar's refusal.
   * @param {object} request
   */
  async ask(request) {
    this.frames.send('', request);
    const answer = JSON.parse((await this.frames.line()) ?? 'null');
    if (!answer || 'refused' in answer) {
      this.frames.close();
      throw frames.refused(answer ? { code: answer.code, message: answer.refused } : undefined);
    }
    return answer;
  }

  release() {
    this.frames.release();
  }

  /** Tells the sidecar that the commit which it has allowed is not made. */
  abandon() {
    this.frames.send('', { unsent: true });
    this.frames.close();
  }
}

/** @type {Map<number, Channel>} In the thread of `proxy.callNow`: the channels behind the blocking ones. */
const lent = new Map();
let numbered = 0;

/**
 * In that thread, calls a method of the channel with a number. An `ask` without a number uses any free channel.
 * @param {number} number
 * @param {'ask' | 'release' | 'abandon'} method
 * @param {object} request
 */
async function relay(number, method, request) {
  try {
    if (method === 'ask' && number && !lent.has(number)) lent.set(number, await Channel.take());
    if (method === 'ask') return await (lent.get(number) ?? Channel).ask(request);
    lent.get(number)?.[method]();
    lent.delete(number);
    return {};
  } catch (/** @type {any} */ error) {
    lent.delete(number);
    return { refused: error.message, code: error.code };
  }
}

/**
 * In that thread, sends a request on an idle channel, or else by itself.
 * A new channel would wait for an absent sidecar.
 * @param {{ token: string }} request
 */
async function offer(request) {
  if (frames.hasIdle(PATH)) await Channel.ask(request);
  else await proxy.ask(PATH, request.token, JSON.stringify(request));
}

/** Like `Channel`, but its methods block. */
class BlockingChannel {
  number = 0;

  static take() {
    return Object.assign(new BlockingChannel(), { number: (numbered += 1) });
  }

  /** @param {object} request */
  static ask(request) {
    return new BlockingChannel().ask(request);
  }

  /** @param {{ token: string }} request */
  static offer(request) {
    proxy.callNow(__filename, 'offer', request);
  }

  /** @param {object} request */
  ask(request) {
    const answer = proxy.callNow(__filename, 'relay', this.number, 'ask', request);
    if (answer && !('refused' in answer)) return answer;
    throw frames.refused(answer && { code: answer.code, message: answer.refused });
  }

  release() {
    proxy.callNow(__filename, 'relay', this.number, 'release');
  }

  abandon() {
    proxy.callNow(__filename, 'relay', this.number, 'abandon');
  }
}

/**
 * @param {Generator} conversation
 * @returns {Promise<any>}
 */
async function awaited(conversation) {
  let step = conversation.next();
  while (!step.done) {
    const result = Promise.resolve(isGeneratorObject(step.value) ? awaited(step.value) : step.value);
    step = await result.then((value) => conversation.next(value), (error) => conversation.throw(error));
  }
  return step.value;
}

/**
 * @param {Generator} conversation
 * @returns {any}
 */
function blocking(conversation) {
  let step = conversation.next();
  while (!step.done) {
    let value;
    try {
      value = isGeneratorObject(step.value) ? blocking(step.value) : step.value;
    } catch (error) {
      step = conversation.throw(error);
      continue;
    }
    step = conversation.next(value);
  }
  return step.value;
}

module.exports = { BlockingChannel, Channel, awaited, blocking, offer, relay };
