// @ts-check
// Covers better-sqlite3, libsql and `node:sqlite`. It patches their native parts, which no bundle can hide.
'use strict';

const { adapt, need, replace, wrap } = require('../core/patching.cjs');
const presence = require('../core/presence.cjs');
const { Connection } = require('../kinds/sqlite.cjs');

/** @typedef {import('../kinds/sqlite.cjs').Call} Call */
/** @typedef {(this: any, original: Function, args: any[]) => unknown} Replacement */
/**
 * @typedef {object} Prepared
 * @property {Connection} connection
 * @property {string} text
 * @property {Record<string, unknown>} modes The settings that decide the form of its rows.
 * @property {unknown[]} [bound] The parameters of all its calls.
 */

/** @type {(owner: object, name: string, replacement: Replacement) => void} */
const cover = wrap;
const { apply } = Reflect;
const BUILTIN = 'node:sqlite';
const BATCH = 100;

/** @type {WeakMap<object, Connection>} */
const connections = new WeakMap();
/** @type {WeakMap<object, Prepared>} */
const statements = new WeakMap();

/**
 * Covers the members that all drivers have. Each is a method of a connection or a statement.
 * @param {string} driver
 * @param {(database: any) => Connection | undefined} connectionOf Undefined if it cannot be recorded.
 */
function coverer(driver, connectionOf) {
  /** @type {(original: Function, self: unknown, args: unknown[]) => unknown} */
  const unrecorded = (original, self, args) => {
    presence.noteDriver(driver);
    return apply(original, self, args);
  };
  return {
    /** @type {Replacement} */
    unrecorded(original, args) {
      return unrecorded(original, this, args);
    },
    /** @type {Replacement} */
    exec(original, args) {
      const [connection, act] = [connectionOf(this), () => void apply(original, this, args)];
      if (!connection) return unrecorded(original, this, args);
      return typeof args[0] === 'string' ? connection.execute({ text: args[0], act }) : act();
    },
    /** @type {Replacement} */
    prepare(original, args) {
      const [connection, [text], act] = [connectionOf(this), args, () => apply(original, this, args)];
      if (!connection || typeof text !== 'string') return act();
      const statement = connection.prepare(text, act);
      statements.set(statement, { connection, text, modes: driver === BUILTIN ? { ...args[1] } : {} });
      return statement;
    },
    /** @type {Replacement} */
    close(original, args) {
      const [connection, act] = [connections.get(this), () => void apply(original, this, args)];
      return connection ? connection.close(act) : act();
    },
    /** @type {(name: string, more?: (act: () => any, statement: any) => Partial<Call>) => Replacement} */
    statement: (name, more) => function execute(original, args) {
      const [prepared, act] = [statements.get(this), () => apply(original, this, args)];
      if (!prepared) return unrecorded(original, this, args);
      const { connection, text, modes, bound } = prepared;
      const form = [name, ...Object.entries(modes).filter(([, value]) => value).sort()].join();
      const parameters = [...(bound ?? []), ...args];
      return connection.execute({ text, act, form, parameters, ...more?.(act, this) });
    },
  };
}

/**
 * Has the successful calls of some methods noted.
 * @param {object} owner
 * @param {string[]} names Those that a version lacks are left out.
 * @param {(self: any, args: any[], name: string, result: any) => void} note
 */
function after(owner, names, note) {
  for (const name of names.filter((each) => each in owner)) {
    cover(owner, name, function (original, args) {
      const result = apply(original, this, args);
      note(this, args, name, result);
      return result;
    });
  }
}

/** @type {(statement: object, args: unknown[], name: string) => void} */
function noteMode(statement, [isOn = true], name) {
  Object.assign(statements.get(statement)?.modes ?? {}, { [name]: isOn });
}

/** @type {(database: object) => void} */
const noteOpaque = (database) => void Object.assign(connections.get(database) ?? {}, { isOpaque: true });

/**
 * The names come from the present schema, so rows that were recorded with others must not be replayed.
 * @type {(statement: object, args: unknown[], name: string, columns: { name: string }[]) => void}
 */
const noteColumns = (statement, _, name, columns) => noteMode(statement, [columns.map((each) => each.name)], name);

/** @type {(connection: Connection | undefined, name: unknown) => void} */
const noteImpure = (connection, name) => void connection?.impure.push(String(name).toLowerCase());

/**
 * Returns the members of a call of `iterate`. The agent gets one of the driver's iterators, which keeps its
 * statement busy as it does alone, but gives rows that were read ahead.
 * @param {() => any} act
 * @returns {Partial<Call>}
 */
const iterating = (act) => ({
  rowsIn: (iterator) => ({ next: iterator.next.bind(iterator) }),
  iteratorOf(rows, iterator = act()) {
    const end = iterator.return.bind(iterator);
    replace(iterator, 'return', () => rows.return?.() && end());
    replace(iterator, 'next', () => {
      try {
        const step = rows.next();
        return step.done ? end() : step;
      } catch (error) {
        end();
        throw error;
      }
    });
    return iterator;
  },
});

/**
 * Covers the classes that better-sqlite3 and `node:sqlite` have in common. Returns the means to cover more.
 * @param {string} driver
 * @param {any} database The prototype of connections.
 * @param {any} statement That of statements.
 * @param {(database: any) => boolean} isOpen
 * @param {(database: any) => unknown[]} prepareArguments Those after the text.
 */
function coverClasses(driver, database, statement, isOpen, prepareArguments) {
  const [{ exec, prepare }, { all }] = [database, statement];
  const connectionOf = (/** @type {any} */ self) => {
    if (!database.isPrototypeOf(self)) return undefined;
    const native = {
      isOpen: () => isOpen(self),
      exec: (/** @type {string} */ text) => exec.call(self, text),
      all: (/** @type {string} */ text) => all.call(prepare.call(self, text, ...prepareArguments(self))),
    };
    return connections.get(self) ?? connections.set(self, new Connection(driver, native)).get(self);
  };
  const covers = coverer(driver, connectionOf);
  for (const name of /** @type {const} */ (['exec', 'prepare', 'close'])) cover(database, name, covers[name]);
  for (const name of ['run', 'get', 'all']) cover(statement, name, covers.statement(name));
  cover(statement, 'iterate', covers.statement('iterate', iterating));
  after(statement, ['columns'], noteColumns);
  return { covers, connectionOf };
}

/**
 * Returns a callback that is not called for the hook's own statements.
 * @param {unknown} callback
 * @param {() => object} database
 */
function muted(callback, database) {
  if (typeof callback !== 'function') return callback;
  return new Proxy(callback, { apply: (...call) => (connections.get(database())?.isOwn ? 0 : apply(...call)) });
}

/** @type {(driver: string, addon: any) => boolean} */
function coverBetterSqlite(driver, addon) {
  if (!(addon.StatementIterator && addon.Backup)) return false;
  const [database, statement] = [addon.Database.prototype, addon.Statement.prototype];
  const { covers, connectionOf } = coverClasses(
    driver, database, statement, (self) => self.inTransaction, (self) => [self, false, false],
  );
  cover(database, 'backup', covers.unrecorded);
  after(database, ['function'], (self, [, name, , , isPure]) => isPure || noteImpure(connectionOf(self), name));
  after(database, ['aggregate', 'table'], (self, args) => {
    noteImpure(connectionOf(self), args.findLast((each) => typeof each === 'string'));
  });
  after(database, ['key', 'rekey'], (self) => connectionOf(self) && noteOpaque(self)); // in forks with ciphers
  after(statement, ['bind'], (self, args) => Object.assign(statements.get(self) ?? {}, { bound: args }));
  after(statement, ['safeIntegers'], noteMode);
  // These exclude each other.
  after(statement, ['pluck', 'expand', 'raw'], (self, [isOn = true], name) => {
    if (isOn || statements.get(self)?.modes.shape === name) noteMode(self, [isOn && name], 'shape');
  });
  replace(addon, 'Database', new Proxy(addon.Database, {
    construct(Original, args) {
      /** @type {object} */
      const self = new Original(...args.map((each) => muted(each, () => self))); // the option `verbose`
      return self;
    },
  }));
  return true;
}

/**
 * Its addon has only functions, whose `this` is a handle. Rows come in batches, for which it fills an array.
 * @type {(driver: string, addon: any) => boolean}
 */
function coverLibsql(driver, addon) {
  if (!addon.databaseOpen) return false;
  need(addon, 'databaseInTransaction', 'statementIsReader');
  need(addon, 'databaseLoadExtension'); // versions without it may give single rows
  const { databaseExecSync, databaseInTransaction, databasePrepareSync } = addon;
  const { rowsNext, statementIsReader, statementRowsSync } = addon;
  /** @type {WeakMap<object, Iterator<unknown>>} */
  const readAhead = new WeakMap();
  function* rowsIn(/** @type {object} */ handle) {
    for (let batch; !batch || batch[BATCH - 1]; ) {
      rowsNext.call(handle, (batch = Array(BATCH)));
      yield* batch.filter(Boolean);
    }
  }
  cover(addon, 'databaseOpen', function (original, args) {
    const [handle, [place, , , key]] = [apply(original, this, args), args];
    const connection = new Connection(driver, {
      isOpen: () => databaseInTransaction(handle),
      exec: (text) => databaseExecSync.call(handle, text),
      all: (text) => [...rowsIn(statementRowsSync.call(databasePrepareSync.call(handle, text), []))],
    });
    if (!key && !/^(libsql|https?|wss?):/.test(place)) connections.set(handle, connection);
    return handle;
  });
  const covers = coverer(driver, (handle) => connections.get(handle));
  cover(addon, 'databaseExecSync', covers.exec);
  cover(addon, 'databasePrepareSync', covers.prepare);
  cover(addon, 'databaseClose', covers.close);
  for (const name of ['databaseOpenWithSync', 'databaseExecAsync', 'databasePrepareAsync']) {
    cover(addon, name, covers.unrecorded);
  }
  after(addon, ['databaseAuthorizer'], noteOpaque); // it denies BEGIN
  after(addon, ['statementRaw', 'statementSafeIntegers'], noteMode);
  after(addon, ['statementColumns'], noteColumns);
  /** @type {(name: string, more: (statement: any) => Partial<Call>) => void} */
  const coverStatement = (name, more) => cover(addon, name, covers.statement(name, (_, self) => {
    if (statements.get(self)?.connection.isClosed) presence.noteDriver(driver); // its statements still work
    return more(self);
  }));
  // `run` leaves a statement with rows unfinished, so its write is not committed.
  coverStatement('statementRun', (self) => ({
    isOpaque: statementIsReader.call(self),
    kept: (info) => ({ ...info, duration: 0 }),
  }));
  coverStatement('statementGet', () => ({
    kept: (row) => (row?._metadata ? { ...row, _metadata: { duration: 0 } } : row),
  }));
  coverStatement('statementRowsSync', () => ({
    rowsIn,
    iteratorOf: (rows, handle = {}) => readAhead.set(handle, rows) && handle,
  }));
  cover(addon, 'rowsNext', function (original, args) {
    const rows = readAhead.get(this);
    if (!rows) return apply(original, this, args);
    for (let at = 0, step; at < BATCH && !(step = rows.next()).done; at += 1) args[0][at] = step.value;
    return undefined;
  });
  return true;
}

/** Loads `node:sqlite`, because no hook sees its import. The program must not get a warning for that. */
function loadBuiltin() {
  const { emitWarning } = process;
  process.emitWarning = () => {};
  try {
    return process.getBuiltinModule?.(BUILTIN);
  } finally {
    process.emitWarning = emitWarning;
  }
}

/** @param {any} sqlite */
function coverBuiltin(sqlite) {
  const [driver, database, statement] = [BUILTIN, sqlite.DatabaseSync.prototype, sqlite.StatementSync.prototype];
  if (!database.location) { // before Node 22.16, it does not say whether a transaction is open
    for (const name of ['exec', 'prepare']) cover(database, name, coverer(driver, () => undefined).unrecorded);
    return true;
  }
  const { covers, connectionOf } = coverClasses(
    driver, database, statement, (self) => self.isOpen && self.isTransaction, () => [],
  );
  for (const name of ['applyChangeset', 'createSession', 'createTagStore', 'deserialize']) {
    if (database[name]) cover(database, name, covers.unrecorded);
  }
  cover(sqlite, 'backup', covers.unrecorded);
  after(database, ['open'], (self) => connections.delete(self));
  after(database, ['function', 'aggregate'], (self, [name, options]) => {
    if (!options?.deterministic) noteImpure(connectionOf(self), name);
  });
  after(statement, ['setReadBigInts', 'setReturnArrays'], noteMode);
  if (Symbol.dispose in database) cover(database, /** @type {any} */ (Symbol.dispose), covers.close);
  if (!database.setAuthorizer) return true;
  cover(database, 'setAuthorizer', function (original, args) {
    return apply(original, this, args.map((each) => muted(each, () => this)));
  });
  return true;
}

function install() {
  presence.adapters.push(coverBetterSqlite, coverLibsql);
  const sqlite = loadBuiltin();
  if (sqlite) presence.builtin.isCovered = Boolean(adapt(BUILTIN, () => coverBuiltin(sqlite)));
}

module.exports = { install };
