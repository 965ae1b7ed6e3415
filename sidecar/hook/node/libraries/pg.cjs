// Covers pg. A statement's outcome is the server's messages, which pg parses for the agent in a replay as it does live.
'use strict';

const { AsyncResource } = require('node:async_hooks');
const background = require('../core/background.cjs');
const { awaited } = require('../kinds/channels.cjs');
const { announce } = require('../kinds/databases.cjs');
const frames = require('../core/frames.cjs');
const { reporterOf } = require('../core/own_writes.cjs');
const { adapt, guarded, need, onImport, onLoad, wrap } = require('../core/patching.cjs');
const reports = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');
const { Link } = require('../kinds/transactions.cjs');

const { nextTick } = process; // fake timers may replace it
const HANDLERS = { T: 'handleRowDescription', D: 'handleDataRow', C: 'handleCommandComplete' };
/** One statement with which a background loop may claim due jobs. Mostly it finds none. */
const POLL = /^\s*(begin|update|delete|with)\b[^;]*;?\s*$/i;
const NO_CONNECTION = { sync() {} };

let prepareValue;
let DatabaseError;
/** By client. */
const connections = new WeakMap();
const taskStores = new WeakSet();

function targetOf({ host, port, database }) {
  const server = /^[/@]/.test(host) ? 'localhost' : host.includes(':') ? `[${host}]` : host.toLowerCase();
  return `sql:${server}:${port}/${database}`;
}

/** Returns a text without halves of characters, as the server gets it. */
const asSent = (text) => (/[\ud800-\udfff]/.test(text) ? Buffer.from(text).toString() : text);

/** pg calls back from a socket's events, which belong to no run or to another one. */
function bound(callback) {
  if (typeof callback !== 'function') return callback;
  const context = new AsyncResource('pg'); // its own `bind` is slow
  return function inContext(...args) {
    return context.runInAsyncScope(callback, this, ...args);
  };
}

/** One client, whose statements take turns: none may get between the hook's own. */
class Connection {
  /** How many of the agent's calls have not finished. */
  waiting = 0;
  isOpen = false;
  #queue = Promise.resolve();
  #hasEnded = false;
  #wake;
  /** The texts of the named statements. A replayed one is not prepared. */
  named = new Map();
  /** The live errors by their recorded forms, so that the agent gets the originals. */
  originals = new WeakMap();

  constructor(client) {
    Object.assign(this, { client, link: new Link(targetOf(client), this) });
    reports.claim(this.link.target);
    client.connection.on('readyForQuery', ({ status }) => {
      this.isOpen = status !== 'I';
      this.#wake?.();
    });
    client.connection.on('end', () => {
      [this.isOpen, this.#hasEnded] = [false, true];
      this.#wake?.();
    });
  }

  async #idle() {
    const { client } = this;
    while (!client.readyForQuery && !this.#hasEnded && client._queryable && !client._connectionError && !client._ending) {
      await new Promise((resolve) => (this.#wake = resolve));
    }
  }

  /** Calls `action` once the earlier calls have finished. */
  inTurn(action) {
    this.waiting += 1;
    this.#queue = this.#queue.then(() => this.#idle()).then(action).finally(() => {
      if (!(this.waiting -= 1) && this.client.readyForQuery && this.client.listenerCount('drain')) nextTick(() => this.client.emit('drain'));
    });
  }

  /** Sends a query, and returns its outcome. */
  send(config) {
    return new Promise((resolve) => {
      const [query, result] = [new this.Query(config), []];
      let size = 0;
      query.query_timeout = config.query_timeout;
      query.handleRowDescription = ({ fields }) => result.push(['T', fields]);
      query.handleDataRow = ({ fields, length }) => result.push(['D', fields]) && (size += length);
      query.handleCommandComplete = ({ text }, connection) => result.push(['C', text]) && query.rows && connection.sync();
      query.callback = (error) => {
        if (!error) return resolve({ result, size });
        const raised = { ...frames.written(error), ...(DatabaseError && error instanceof DatabaseError && { is_servers: true }) };
        this.originals.set(raised, error);
        // The state of the transaction follows the server's error.
        return resolve(raised.is_servers ? this.#idle().then(() => ({ raised })) : { raised, is_cut: true });
      };
      runs.using(null, () => this.submit(query));
    });
  }

  /** Runs one of the hook's own statements, and returns its rows as texts. */
  async query(text) {
    const { result, raised } = await this.send(text);
    if (raised) throw this.errorOf(raised);
    return result.filter(([kind]) => kind === 'D').map(([, fields]) => fields);
  }

  errorOf(raised) {
    if (this.originals.has(raised)) return this.originals.get(raised);
    const { is_servers: isServers, ...members } = raised;
    const error = frames.read(members);
    return isServers ? Object.assign(new DatabaseError(error.message, error.length, error.name), error) : error;
  }

  /** Gives the agent's query an outcome. An operator's stand-in has no messages. */
  deliver(query, { result = [], raised }) {
    if (raised) return query.handleError(this.errorOf(raised), NO_CONNECTION);
    try {
      for (const [kind, value] of result) query[HANDLERS[kind]](kind === 'C' ? { text: value } : { fields: value }, NO_CONNECTION);
    } catch (error) { // from a type parser, in older versions
      return query.handleError(error, NO_CONNECTION);
    }
    return query.handleReadyForQuery(NO_CONNECTION);
  }

  /** Runs or replays one of the agent's queries. */
  execute(query, timeout, mayPoll) {
    const { name, rows, types, queryMode, binary, portal } = query;
    if (name && query.text) this.named.set(name, query.text);
    const text = query.text ?? this.named.get(name) ?? this.client.connection.parsedStatements[name];
    let values;
    try { // now, because the agent may change them afterwards
      values = query.values?.map((each) => prepareValue(each));
    } catch {
      return false; // pg fails in the same way, and sends nothing
    }
    if (typeof text !== 'string') return false;
    const run = runs.current();
    const token = run && background.tokenWhenKnown(run);
    const send = () => this.send({ text, name, values, rows, types, queryMode, binary, portal, query_timeout: timeout });
    const described = values?.map((each) => (Buffer.isBuffer(each) ? { bytes: each.toString('base64') } : each && asSent(each)));
    query._result._types ??= this.client._types;
    this.inTurn(async () => {
      try {
        const operation = { text: asSent(text), values: described, run, token: await token, send, mayPoll };
        const outcome = await awaited(this.link.execute(operation));
        nextTick(() => this.deliver(query, outcome)); // the agent's callback may throw
      } catch (error) {
        nextTick(() => query.handleError(error, NO_CONNECTION));
      }
    });
    return true;
  }

  /** Sends a cursor, a COPY or another object that speaks to the server itself. */
  pass(args, original) {
    const run = runs.current();
    const token = run && background.tokenOf(run);
    announce(run, this.link.target);
    const text = String(args[0].text ?? args[0].cursor?.text ?? '');
    const writes = run && !/^\s*select\b/i.test(text);
    const send = () => {
      if (run) this.link.noteUnrecorded({ run, token }, 'a cursor or a stream', writes);
      return runs.using(null, () => original.apply(this.client, args));
    };
    if (!this.waiting && !writes) return send();
    this.inTurn(async () => {
      try {
        if (writes) await awaited(this.link.noteBypass({ run, token, text }));
        send();
      } catch (error) {
        guarded('a cursor', () => args[0].handleError(error, NO_CONNECTION));
      }
    });
    return args[0];
  }
}

function coverClient(Client, file) {
  const { prototype, Query } = Client;
  need(Client, '_Promise', '_connectionError', '_ending', '_queryable', '_types', 'connection', 'database', 'host', 'port', 'readyForQuery');
  need(Query, ...Object.values(HANDLERS), 'handleError', 'handleReadyForQuery', '_result', 'callback', 'name', 'text', 'values');
  need(file.require('./connection'), 'parsedStatements', 'sync');
  need(file.require('./result'), '_types');
  need(file.require('./utils'), 'prepareValue');
  need(file.require('pg-protocol/dist/messages'), 'DatabaseError');
  ({ prepareValue } = file.require('./utils'));
  ({ DatabaseError } = file.require('pg-protocol/dist/messages'));
  const { query: plainQuery } = prototype;
  const connectionOf = (client) => {
    if (!connections.has(client)) {
      const submit = (query) => plainQuery.call(client, query);
      connections.set(client, client.pipeline ? null : guarded('pg', () => Object.assign(new Connection(client), { Query, submit })));
    }
    return connections.get(client);
  };
  wrap(prototype, 'connect', function (original, args) {
    connectionOf(this);
    const given = args.map(bound);
    return runs.using(null, () => original.apply(this, given));
  });
  wrap(prototype, 'end', function (original, args) {
    const given = args.map(bound);
    return runs.using(null, () => original.apply(this, given));
  });
  wrap(prototype, 'emit', function (original, args) {
    return args[0] === 'drain' && connections.get(this)?.waiting ? false : original.apply(this, args);
  });
  wrap(prototype, 'query', function (original, args) {
    if (runs.isInTaskStore()) return runs.using(null, () => prototype.query.apply(this, args));
    const [connection, config, run] = [connectionOf(this), args[0], runs.current()];
    if (!connection && run) announce(run, guarded('pg', () => targetOf(this)) ?? 'pg');
    if (!connection || !config) return original.apply(this, args);
    const text = [config.text, config].find((each) => typeof each === 'string') ?? '';
    const isBackground = !(run || config.submit || runs.request()?.isOpen || runs.isInAdapter());
    const mayPoll = isBackground && runs.hasServed() && POLL.test(text) && !connection.link.concerns(text);
    if (!run && !mayPoll && !/^\s*(select|show|set|begin|commit|rollback)\b/i.test(text)) reports.beforeUse({ path: connection.link.target }, null);
    if (typeof config.submit === 'function') return connection.pass(args, original);
    if (!(run || mayPoll || connection.waiting || connection.link.concerns(text))) return original.apply(this, args.map(bound));
    const query = new Query(...args);
    const execute = () => connection.execute(query, config.query_timeout, mayPoll) || runs.using(null, () => original.call(this, query));
    if (query.callback) return typeof query.callback === 'function' ? void execute() : original.apply(this, args);
    return background.withCurrentDoubt(() => new this._Promise((resolve, reject) => {
      query.callback = (error, result) => (error ? reject(error) : resolve(result));
      execute();
    }).catch((error) => {
      Error.captureStackTrace(error); // as pg does, so that it leads to the caller
      throw error;
    }));
  });
  wrap(prototype, 'query', queryAndReport);
}

/** Makes a query. Without a run, reports its tables unless the server says that it has changed no row. */
function queryAndReport(original, args) {
  const text = [args[0]?.text, args[0]].find((each) => typeof each === 'string');
  const report = text && !runs.current() && guarded('pg', () => reporterOf(targetOf(this), text, args[0]?.values ?? args[1]));
  if (!report) return original.apply(this, args);
  const hasWritten = (result) => result?.rowCount !== 0 && /^(INSERT|UPDATE|DELETE|MERGE)/.test(result?.command);
  const checked = (results) => {
    if (/\bwith\b/i.test(text) || [results].flat().some(hasWritten)) report(); // WITH hides its counts
    return results;
  };
  const checking = (callback) => (error, results) => callback(error, error ? results : checked(results));
  const returned = original.apply(this, args.map((arg) => (typeof arg === 'function' ? checking(arg) : arg)));
  if (typeof returned?.then === 'function') return returned.then(checked);
  if (!args.some((arg) => typeof arg === 'function')) report(); // its result goes to the agent's own object
  return returned;
}

function coverPool({ prototype }) {
  wrap(prototype, 'connect', function (original, args) {
    return original.apply(this, args.map(bound));
  });
  wrap(prototype, 'query', function (original, args) {
    const hasCallback = args.some((each) => typeof each === 'function');
    return hasCallback ? original.apply(this, args) : background.withCurrentDoubt(() => original.apply(this, args));
  });
}

/** Its sockets are libpq's, and so are not seen. */
function coverNative({ prototype }) {
  wrap(prototype, 'query', function (original, args) {
    announce(runs.current(), guarded('pg-native', () => targetOf(this)) ?? 'pg-native');
    return original.apply(this, args);
  });
}

/** Leaves the A2A SDK's own tables alone. A re-run is a new task there, so nothing in them is repeated. */
function coverStores(stores) {
  for (const { prototype } of [stores.DatabaseTaskStore, stores.DatabasePushNotificationStore]) {
    for (const name of Object.getOwnPropertyNames(prototype).filter((each) => each !== 'constructor')) {
      wrap(prototype, name, function (original, args) {
        return runs.using(null, () => original.apply(this, args));
      });
    }
  }
}

/** Leaves the SQL of the agent's own task store alone too. Its other calls stay its run's. */
function coverOwnStore(store) {
  if (taskStores.has(store) || Object(store) !== store || !Object.isExtensible(store)) return store;
  taskStores.add(store);
  for (const name of ['save', 'load', 'list'].filter((each) => typeof store[each] === 'function')) {
    guarded('a task store', () => wrap(store, name, function (original, args) {
      const call = () => original.apply(this, args);
      if (runs.request() || runs.isInAdapter()) return call();
      return runs.using(new runs.Part(runs.current(), { isTaskStore: true, isProbe: runs.isInProbe() }), call);
    }));
  }
  return store;
}

function install() {
  onLoad('pg/lib', 'client.js', coverClient);
  onLoad('pg/lib/native', 'client.js', coverNative);
  onLoad('pg-pool', 'index.js', coverPool);
  onLoad('@a2a-js/sdk/dist/server/database', 'index.cjs', coverStores);
  onImport(/\/@a2a-js\/sdk\/dist\/server\/database\/index\.js$/, (stores) => adapt('@a2a-js/sdk', () => coverStores(stores())), (source, cover) =>
    (/^var DatabaseTaskStore = /m.test(source) ? `${source}\n;${cover}(() => ({ DatabaseTaskStore, DatabasePushNotificationStore }));` : source));
  onImport(/\/@a2a-js\/sdk\/dist\/server\/index\.c?js$/, coverOwnStore, (source, cover) =>
    source.replaceAll('this.taskStore = taskStore;', `this.taskStore = ${cover}(taskStore);`), true);
}

module.exports = { install };
