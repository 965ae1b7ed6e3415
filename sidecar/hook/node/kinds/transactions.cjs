// Records and replays the transactions of one connection. It follows `_dhp_hook/database/transactions.py`.
// `channels.cjs` says how its generators are run.
//
// A live statement runs as it does alone, and its outcome is kept until its transaction ends. A replayed one is not
// sent. But BEGIN, COMMIT, savepoints, settings and session locks always are, so the next transaction can be a live one.
//
// An outcome is JSON: a `result`, or what was `raised`. One that `is_cut` is not the server's last word. An operation
// has the agent's `text` and `values`, its `run` and `token`, and `send()`, which returns the live outcome. It may
// have `pass()`, for an outcome that is not kept, and a `form`, which is part of its key.
// One that `isOpaque` cannot be recorded.
'use strict';

const {
  PROCESS, Share, ROWS_BYTES_MAX, announce, channelsOf, databasesOf, entryOf, isFile, parse, report,
} = require('./databases.cjs');
const { burstsOf } = require('../core/bursts.cjs');
const frames = require('../core/frames.cjs');
const { note } = require('../core/proxy.cjs');
const { answersOf, beforeUse } = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');

const UUID = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/g;
const ALWAYS_SENT = ['begin', 'savepoint', 'release', 'set'];
const LAST_IDS = { postgres: ['lastval', 'currval'], sqlite: ['last_insert_rowid', 'changes', 'total_changes'] };
const TEMPORARY = {
  postgres: 'SELECT lower(relname) FROM pg_class WHERE relnamespace = pg_my_temp_schema()',
  sqlite: 'SELECT lower(name) FROM sqlite_temp_master',
};
const SETS_OR_IS_TEMPORARY = /(^|;|\*\/)\s*((re)?set|discard)\b|set_config|\btemp(orary)?\b/i;
const UNIQUE_VIOLATION = /"23505"|UNIQUE constraint failed/;
const OTHER_PATH = 'a transaction began like a recorded one, and then went on differently';
const LEFT_OPEN = 'a script failed in an earlier run and left its transaction open, which a replay finds empty';
const STARTED = 'extract(epoch FROM pg_postmaster_start_time())::text';
const WAL = "CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || ' ' || pg_current_wal_insert_lsn()" +
  " || ';' || coalesce(pg_last_wal_replay_lsn(), '0/0') END";
const SYSTEM = '(SELECT system_identifier::text FROM pg_control_system())';
/** When a transaction gets an id. A NOTIFY, or a write to a foreign table, assigns none by itself. */
const [ALWAYS, IF_ASSIGNED] = ['txid_current()', 'txid_current_if_assigned()'];
const IF_CHANGED = `CASE WHEN EXISTS (SELECT 1 FROM pg_foreign_table) THEN ${ALWAYS} ELSE ${IF_ASSIGNED} END`;

/** By target, the tables that this process has emptied before its first run. They lack the recorded writes. */
const emptied = new Map();
/** The targets whose state is not known, since code without a run has changed it while the sidecar was away. */
const unfollowed = new Set();

const stored = (outcome) => (outcome.is_cut || outcome.size > ROWS_BYTES_MAX ? '' : JSON.stringify({ ...outcome, size: undefined }));
const hasAny = (words, names) => names.some((each) => words.includes(each));
const pass = (operation) => (operation.pass ?? operation.send)();

/** Returns the result of a generator or a promise, or `fallback` if it fails. */
function* orElse(attempt, fallback) {
  try {
    return yield attempt;
  } catch {
    return fallback;
  }
}

/**
 * The transactions of one connection. Its `driver` has `isOpen`, which says whether it is in one, `send(text)`, which
 * returns an outcome, and `query(text)`, which returns rows or throws. `sqlite.cjs` describes the
 * further members of a file's driver.
 */
class Link {
  #shares = new Map();
  /** Statements that are not recorded, and not yet in their shares. */
  #passed = [];
  #settings = {};
  #localSettings = {};
  #temporary = new Set();
  /** The names of connection state that a replay has not brought back. */
  #lost = new Set();
  /** Tells the database from another at its address. It is '' if the server cannot name its transactions. */
  #identity;
  /** An expression for the ends of the server's log and of its last recovery, which some hosted servers do not show. */
  #wal = 'NULL';
  /** Whether the open transaction has written or locked. */
  #hasLocks = false;
  /** The open savepoints, if the first has begun the transaction, as SQLite allows. */
  #savepoints = [];
  #hasOpened = false;

  constructor(target, driver) {
    this.target = target;
    Object.assign(this, { driver, isFile: isFile(target), dialect: isFile(target) ? 'sqlite' : 'postgres' });
    if (this.isFile) this.#identity = ''; // the sidecar finds it for each run
  }

  /** Whether a statement that no run has asked for must be seen all the same. */
  concerns(text) {
    const empties = !runs.hasServed() && /\b(drop|truncate|delete)\b/i.test(text);
    const changesState = runs.hasServed() ? /\b(attach|savepoint|release)\b/i : /\battach\b/i;
    if (this.isFile && changesState.test(text)) return true;
    return empties || this.#shares.size + this.#passed.length > 0 || SETS_OR_IS_TEMPORARY.test(text);
  }

  /** Runs or replays a statement, and returns its outcome. */
  *execute(operation) {
    if (operation.mayPoll) return yield this.#poll(operation);
    if (!(operation.run || this.concerns(operation.text))) return yield pass(operation); // it has only waited
    const [parsing, { run }] = [parse(operation.text, this.target), operation];
    const statement = yield run || this.#shares.size ? parsing : orElse(parsing, undefined);
    if (!statement) {
      unfollowed.add(this.target);
      return yield pass(operation);
    }
    if (run) run.calls += 1;
    const { isOpen } = this.driver;
    const { kind, tables, words } = statement;
    const isReleased = this.isFile && this.#noteSavepoint(statement, isOpen);
    const ends = kind === 'commit' || kind === 'rollback' || isReleased;
    if (!isOpen) yield this.#noteIdle();
    else if (!ends) yield this.#addPassed();
    if (ends) return yield this.#end(operation.send, kind !== 'rollback');
    this.#hasLocks ||= statement.locks || kind === 'write' || kind === 'script' || words.includes('create');
    if (statement.setting) this.#noteSetting(statement, operation);
    if (statement.makes_temporary) for (const each of tables) this.#temporary.add(each);
    if (!run && statement.empties && !runs.hasServed()) emptied.set(this.target, [...(emptied.get(this.target) ?? []), ...tables]);
    const database = run && !ALWAYS_SENT.includes(kind) && (yield this.#open(operation));
    if (!database) return yield pass(operation);
    const isOpaque = operation.isOpaque || (kind === 'read' && hasAny(words, this.driver.impure ?? []));
    if (isOpaque || unfollowed.has(this.target) || kind.startsWith('stream') || (kind === 'script' && isOpen && words.includes('begin'))) {
      this.noteUnrecorded(operation, statement.shown, kind !== 'stream' && kind !== 'read');
      yield this.noteBypass(operation);
      return yield pass(operation);
    }
    const share = isOpen ? this.#share(operation, database) : new Share(run, operation.token, database);
    const entry = this.#entry(statement, operation);
    const isRecorded = (database.replays || share.held) && (yield this.#find(share, entry));
    if (isRecorded) return yield this.#replay(share, entry, isOpen);
    yield this.#checkState(share, entry);
    if (share.continues && !share.held) {
      // Where a query sees the newest commits anyway, it may follow rows of any age.
      const isolation = statement.is_query && !this.isFile && (yield this.#valueOf('SHOW transaction_isolation'));
      if (isolation !== 'read committed') yield this.#catchUp(share);
    }
    const outcome = yield isOpen ? this.#live(share, entry) : this.#liveAlone(share, entry);
    const hasCollided = database.replays && outcome.raised && UNIQUE_VIOLATION.test(entry.result);
    if (hasCollided) yield share.ask('collided', { key: entry.key, summary: statement.shown });
    return outcome;
  }

  /**
   * Compiles a statement for SQLite. That depends on the schema, which an earlier run may have changed further on.
   * So a failure is a read, which is valid only after as many writes. It is no part of the open transaction.
   */
  *prepare(operation) {
    const { run, token, text } = operation;
    const database = yield this.#open(operation);
    if (!database) return operation.send();
    const share = new Share(run, token, database);
    const key = JSON.stringify({ prepared: text, writes: databasesOf(run).writes });
    const entryFor = (words) => entryOf({ kind: 'read', shown: 'PREPARE', tables: [], words }, key);
    let entry = entryFor([]);
    if (database.replays && (yield this.#find(share, entry))) {
      yield share.ask('end', { commits: true });
      return JSON.parse(entry.result);
    }
    const outcome = operation.send();
    if (!outcome.raised) return outcome;
    if (this.#shares.get(run)?.held) yield giveUp(this.#shares.get(run), OTHER_PATH); // it may have made the table
    entry = entryFor((yield parse(text, this.target)).words);
    yield this.#checkState(share, entry);
    if (database.replays) yield this.#find(share, entry); // the sidecar objects if a later write names its tables
    share.add(Object.assign(entry, { result: stored(outcome) }));
    share.noteRead(true);
    return outcome;
  }

  /** Returns whether a statement releases the savepoint that has begun the transaction, and so commits. */
  #noteSavepoint({ kind, shown }, isOpen) {
    const name = shown.split(' ').at(-1).toLowerCase();
    if (!isOpen || kind === 'commit' || kind === 'rollback') this.#savepoints = [];
    const at = this.#savepoints.lastIndexOf(name);
    if (kind === 'savepoint' && (!isOpen || this.#savepoints.length)) this.#savepoints.push(name);
    if (kind === 'rollback to' && at >= 0) this.#savepoints.length = at + 1;
    if (kind === 'release' && at >= 0) this.#savepoints.length = Math.max(at, 1); // a commit may fail
    return kind === 'release' && at === 0;
  }

  /** Runs a background loop's statement. It counts for the tasks at work only if it changes a row, and before its commit. */
  *#poll({ text, send }) {
    const [{ isOpen }, count] = [this.driver, () => beforeUse({ path: this.target }, null)];
    if (!isOpen) yield this.#noteIdle();
    if (/^\s*begin/i.test(text)) return yield send();
    this.#hasLocks = true;
    if (!(this.#identity && answersOf(null))) return count(), yield send();
    if (!isOpen) yield this.driver.query('BEGIN');
    const outcome = yield send();
    if (outcome.is_cut || (!outcome.raised && (yield orElse(this.#transactionId(IF_CHANGED), true)))) count();
    const ended = isOpen ? {} : this.driver.send(outcome.raised ? 'ROLLBACK' : 'COMMIT');
    return outcome.is_cut || !(yield ended).raised ? outcome : yield ended;
  }

  /**
   * Notes a use of the connection that cannot be recorded, such as a cursor, before it happens. Its transaction is
   * still a step if it commits, so that a re-run asks for a review and repeats nothing.
   */
  noteUnrecorded(operation, shown, writes) {
    announce(operation.run, this.target);
    if (this.driver.isOpen) this.#passed.push([operation, { kind: writes ? 'stream in' : 'stream', shown, tables: [] }]);
  }

  /** Asks before a write that commits unrecorded. A re-run must not repeat it beside replayed ones. */
  *noteBypass({ run, token, text }) {
    if (this.driver.isOpen) return;
    try {
      const { kind, words, shown } = yield parse(text, this.target);
      if (kind === 'stream' || kind === 'read' || hasAny(words, [...this.#temporary])) return;
      const share = new Share(run, token, { target: this.target, identity: '' });
      yield share.ask('bypass', { words, summary: shown, is_new: this.#isNewTo(run) });
    } catch (error) {
      if (run.rerun) throw error; // a first run must work without the sidecar
    }
  }

  *#addPassed() {
    for (const [operation, statement] of this.#passed.splice(0)) {
      const database = yield this.#open(operation);
      const share = database && this.#share(operation, database);
      if (share?.held || share?.continues) yield this.#catchUp(share);
      share?.add(entryOf(statement, JSON.stringify(statement.shown)));
    }
  }

  *#noteIdle() {
    [this.#localSettings, this.#passed, this.#hasLocks] = [{}, [], false];
    // These have ended in a way that was not seen.
    for (const share of this.#shares.values()) if (share.writes || share.mayWrite) report(share.run, this.target);
    this.#shares.clear();
    for (const [system, wal] of [[SYSTEM, WAL], [SYSTEM, 'NULL'], ["''", WAL], ["''", 'NULL']]) {
      if (this.#identity !== undefined) return;
      const [[cluster, number, user] = []] = yield orElse(this.#retried(
        `SELECT ${system}, oid::text, current_user || ' ' || current_setting('search_path'), ${IF_ASSIGNED}, ${wal} ` +
        'FROM pg_database WHERE datname = current_database()',
      ), []);
      if (number) [this.#identity, this.#settings.connection, this.#wal] = [`${cluster}/${number}`, user, wal];
    }
    this.#identity ??= '';
  }

  /** Repeats a query that has timed out or lacked resources, which says nothing about the server's features. */
  *#retried(text, tries = 3) {
    try {
      return yield this.driver.query(text);
    } catch (error) {
      if (!/^(53|57014)/.test(error.code)) throw error;
      if (tries > 1) return yield this.#retried(text, tries - 1);
      note('a busy database has not shown its identity, so a re-run may need a review');
      throw error;
    }
  }

  #noteSetting({ setting, shown, bare, is_local: isLocal }, { text, values }) {
    const isCall = setting.includes('set_config');
    const key = isCall ? `${setting} ${/'([^']*)'/.exec(text)?.[1] ?? values?.[0]}` : setting;
    if (setting === 'all') this.#settings = { connection: this.#settings.connection };
    else if (/^reset/i.test(shown)) delete this.#settings[setting];
    else (isLocal || (isCall && values?.at(-1) === 'true') ? this.#localSettings : this.#settings)[key] = [bare || text, values];
  }

  #share({ run, token }, database) {
    return this.#shares.get(run) ?? this.#shares.set(run, new Share(run, token, database, true)).get(run);
  }

  /** The A2A server gives a re-run's task another id, so that id does not count. */
  #entry(statement, operation) {
    // Libraries number their savepoints by process.
    if (statement.kind === 'rollback to') return entryOf({ ...statement, shown: 'ROLLBACK TO a_savepoint' }, '"undo"', [], operation);
    const settings = Object.entries({ ...this.#settings, ...this.#localSettings }).sort();
    const emptiedBy = hasAny(statement.words, emptied.get(this.target) ?? []) ? PROCESS : undefined;
    const { values: parameters, form } = operation;
    const text = JSON.stringify({ text: statement.bare || operation.text, parameters, settings, emptiedBy, form });
    const ids = (text.match(UUID) ?? []).filter((each) => operation.run.texts.has(each) || databasesOf(operation.run).ids.has(each));
    return entryOf(statement, ids.reduce((all, each) => all.replaceAll(each, '?'), text), ids, operation);
  }

  /** Whether a run has made the file, so that it has nothing of earlier runs. */
  #isNewTo(run) {
    return this.driver.maker === run;
  }

  *#open({ run, token }) {
    const [{ opened }, key] = [databasesOf(run), `${this.target} ${this.#identity}`];
    if (!(this.#identity || this.isFile)) return announce(run, this.target);
    if (this.#isNewTo(run) && !this.#hasOpened) opened.delete(key); // it may replace a file that the run has used
    if (opened.has(key)) return opened.get(key);
    const database = { target: this.target, identity: this.#identity };
    const share = new Share(run, token, database);
    let answer = yield share.ask('open', { is_new: this.#isNewTo(run) });
    [database.identity, this.#hasOpened] = [answer.database, true];
    for (const each of answer.ids ?? []) databasesOf(run).ids.add(each);
    while (answer.query) answer = yield share.ask('checked', { found: yield this.#valueOf(answer.query), facts: answer.facts });
    if (run.rerun && !(answer.passes || 'replays' in answer)) return database; // as in `#find`, so the run asks again
    if (!opened.has(key)) opened.set(key, answer.passes ? null : Object.assign(database, { replays: answer.replays }));
    return opened.get(key);
  }

  /** Returns the one value of a query, or '' if it fails. */
  *#valueOf(query) {
    return (yield orElse(this.driver.query(query), [['']]))[0][0];
  }

  // --- live statements ---------------------------------------------------------------------------------------------

  *#live(share, entry) {
    const { kind, is_query: isQuery, ensures } = entry.statement;
    const changes = this.isFile && kind !== 'read' && !share.hasChanged ? this.driver.changes() : undefined;
    const outcome = yield entry.operation.send();
    if (changes !== undefined) share.hasChanged = this.driver.changes() !== changes;
    // Some errors of SQLite roll the transaction back.
    const isRolledBack = this.isFile && outcome.raised && !this.driver.isOpen;
    if (isRolledBack && this.#shares.delete(share.run)) outcome.ends = true;
    entry.operation = undefined;
    if (share.isOpen && kind === 'may write' && !outcome.raised) this.#hasLocks ||= Boolean(yield this.#transactionId(IF_ASSIGNED));
    share.onlyEnsures &&= isQuery || ensures;
    share.runsAgain ||= this.#hasLocks || Boolean(outcome.raised) || kind === 'rollback to';
    if (entry.statement.tables.length) for (const each of LAST_IDS[this.dialect]) this.#lost.delete(each);
    entry.result = share.isWhole ? stored(outcome) : '';
    share.add(entry);
    if (outcome.ends) share.noteRead(false);
    return outcome;
  }

  /** Runs a statement that commits by itself. A write gets a transaction, so its rows precede its commit. */
  *#liveAlone(share, entry) {
    const { kind } = entry.statement;
    if (kind === 'script') return yield this.#script(share, entry);
    if (kind !== 'write' && kind !== 'may write') {
      const outcome = yield this.#live(share, entry);
      share.noteRead(true);
      return outcome;
    }
    yield this.driver.query('BEGIN');
    this.#shares.set(share.run, share);
    const outcome = yield this.#live(share, entry);
    if (outcome.is_cut) { // the agent has stopped waiting, so the ROLLBACK is only queued
      this.#shares.clear();
      this.driver.send('ROLLBACK');
      return outcome;
    }
    try {
      const committed = outcome.ends ? {} : yield this.#end(() => this.driver.send('COMMIT'), true);
      return committed.raised ? committed : outcome;
    } finally {
      this.#shares.clear();
      if (this.driver.isOpen) yield this.driver.send('ROLLBACK');
    }
  }

  *#script(share, entry) {
    share.add(entry);
    const channel = yield channelsOf(this.target).take();
    const answer = yield channel.ask(share.commitRequest('direct'));
    const changes = this.isFile && this.driver.changes();
    const outcome = answer.go ? yield entry.operation.send() : JSON.parse(answer.outcome || '{}');
    if (this.isFile && !outcome.raised && this.driver.changes() !== changes) this.#countCommit([share]);
    const staysOpen = (this.isFile && this.driver.isOpen) || undefined;
    if (answer.go) yield reportOutcome(channel, { ...outcome, stays_open: staysOpen });
    channel.release();
    if (outcome.stays_open) { // the agent may roll it back, or commit writes that the replay has not made
      yield share.ask('hold', { reason: LEFT_OPEN, summary: entry.statement.shown });
      yield this.driver.query('BEGIN');
    }
    if (!answer.go) yield this.#bringBack(share, entry);
    databasesOf(share.run).writes += 1;
    return outcome;
  }

  /** Has a file count a commit. If that fails, its loss cannot be noticed, so it is an unrecorded use. */
  #countCommit(shares) {
    const statements = shares.flatMap((share) => share.entries.map((each) => each.statement));
    const written = statements.filter(({ kind }) => kind !== 'read' && kind !== 'rollback to');
    const areListed = shares.every((each) => each.size <= ROWS_BYTES_MAX);
    const areKnown = areListed && written.every((each) => each.tables.length);
    const mayBeElsewhere = areKnown && this.#temporary.size + Object.keys(this.#settings).length > 0;
    if (this.driver.countCommit(mayBeElsewhere ? written.flatMap((each) => each.tables) : [])) return;
    for (const share of shares) report(share.run, this.target);
  }

  /** Asks for a review before a live statement that needs what a replay has not brought back. */
  *#checkState(share, { statement, ids }) {
    if (statement.makes_temporary) for (const each of statement.tables) this.#lost.delete(each);
    const lost = statement.words.find((each) => this.#lost.has(each));
    const isReplaced = ids.some((each) => databasesOf(share.run).replacedIds.has(each) && !share.run.given.has(each));
    const reason = lost ? `a statement needs ${lost}, which ended with the connection of an earlier run`
      : isReplaced && "a statement has the agent's id of this task, and the rows have that of an earlier run";
    if (reason) yield share.ask('hold', { reason, summary: statement.shown });
  }

  // --- replayed statements -----------------------------------------------------------------------------------------

  /** Gives an entry its recorded outcome, if it has one. */
  *#find(share, entry) {
    const { tables, words, shown, is_query: isQuery, ensures } = entry.statement;
    const answer = yield share.ask('next', {
      key: entry.key, summary: shown,
      words: tables.length || /^create [^;]*$/i.test(shown) ? [] : words, writes: databasesOf(share.run).writes,
      is_live: share.isLive, is_inside: share.isOpen, is_query: isQuery, ensures: ensures ? words : [],
    });
    if (answer.aside) return false;
    if ('result' in answer) {
      [share.held, share.continues, entry.result] = [answer.held, answer.open, answer.result];
      return true;
    }
    share.database.replays = answer.replays ?? share.database.replays; // a doubtful token is told nothing about its run
    share.onlyEnsures &&= !answer.sees_later_writes;
    if (share.held && share.continues) share.goLive();
    else if (share.held) yield this.#catchUp(share);
    return false;
  }

  /** Goes on live in a transaction that began as a replay, if its reads still give the same rows. */
  *#catchUp(share) {
    if (share.held) share.goLive();
    for (const { operation, statement, result } of share.entries.filter((each) => each.operation)) {
      const isRead = (statement.kind === 'read' || share.continues) && result.startsWith('{"result"');
      if (isRead && stored(yield operation.send()) === result) continue;
      if (share.continues) yield share.ask('stale', { summary: statement.shown });
      yield giveUp(share, OTHER_PATH);
    }
    share.continues = '';
  }

  *#replay(share, entry, isOpen) {
    const { kind } = entry.statement;
    let outcome = JSON.parse(entry.result);
    share.add(entry);
    if (kind === 'rollback to' || kind === 'try lock') {
      outcome = yield entry.operation.send();
      const isOther = kind === 'try lock' && stored(outcome) !== entry.result;
      if (isOther) yield giveUp(share, 'a lock that an earlier run tried has another owner now');
    } else if (!outcome.raised) yield this.#bringBack(share, entry);
    else if (isOpen && !this.isFile) yield this.driver.send('SELECT 1/0'); // the server must refuse what follows
    if (isOpen && !outcome.ends) return outcome;
    this.#shares.set(share.run, share);
    const committed = yield this.#end(() => (isOpen ? this.driver.send('ROLLBACK') : {}), !outcome.ends);
    if (!isOpen) this.#shares.clear();
    return committed.raised ? committed : outcome;
  }

  /** Does to the connection what a replayed statement did, or notes what it lacks. */
  *#bringBack(share, { statement, ids, operation }) {
    const { kind, words, tables, local } = statement;
    for (const text of statement.settings) yield this.driver.query(text);
    if (this.isFile) this.driver.noteReplayed(statement, operation);
    for (const each of kind === 'read' ? [] : LAST_IDS[this.dialect]) this.#lost.add(each);
    for (const each of kind === 'read' ? [] : ids) if (share.run.texts.has(each)) databasesOf(share.run).replacedIds.add(each);
    const temporary = tables.filter((each) => this.#temporary.has(each));
    const listing = TEMPORARY[this.dialect];
    if (!temporary.length || !(statement.makes_temporary || hasAny((yield this.driver.query(listing)).flat(), temporary))) return;
    const readsOthers = hasAny(words, ['select', 'using', 'join']) || (words.includes('update') && words.includes('from'));
    const isBack = !readsOthers && local && !this.#lost.has(local) && !(yield operation.send()).raised;
    for (const each of isBack ? [] : temporary) this.#lost.add(each);
  }

  // --- the end of a transaction ------------------------------------------------------------------------------------

  /** Ends the open transaction. `act` is the agent's own way. After a refusal, the transaction is rolled back. */
  *#end(act, commits) {
    const channels = [];
    try {
      yield this.#addPassed();
      const shares = [...this.#shares.values()];
      this.#shares.clear();
      const [writers, xid] = yield this.#writers(shares, commits);
      const outcome = yield this.#commit(act, writers, xid, channels);
      // SQLite leaves a transaction open if it cannot end it, as when the file is busy. The agent may try again.
      const isLeftOpen = this.isFile && outcome.raised && this.driver.isOpen;
      for (const share of isLeftOpen ? shares : []) if (share.writes) this.#shares.set(share.run, share);
      return outcome;
    } catch (error) {
      for (const each of channels) each.abandon();
      this.#shares.clear();
      if (this.driver.isOpen) yield this.driver.send('ROLLBACK');
      throw error;
    }
  }

  /** Notes the shares that have only read. Returns the others, and the server's id of the transaction. */
  *#writers(shares, commits) {
    const live = shares.filter((each) => !each.held && commits && (each.writes || each.mayWrite));
    const when = live.some((each) => each.writes) ? ALWAYS : IF_ASSIGNED;
    const onlyEnsure = live.every((each) => each.onlyEnsures && each.isWhole && !each.hasChanged);
    const hasId = live.length && !this.isFile;
    const xid = hasId ? yield this.#transactionId(onlyEnsure ? IF_CHANGED : when) : undefined;
    const writers = xid || (this.isFile && !onlyEnsure) ? live : [];
    if (writers.some((each) => each.hasChanged)) this.#countCommit(writers); // a new schema counts by itself
    for (const share of shares) {
      if (share.replayedKeys) { // its first commit has failed
        if (commits) writers.push(share);
      } else if (share.held) {
        const { is, keys } = yield share.ask('end', { commits });
        [share.replayedKeys, share.isOpen] = [keys, false];
        if (is === 'write') writers.push(share);
        if (!is && commits && !share.continues && (share.writes || share.mayWrite)) yield giveUp(share, OTHER_PATH);
      } else if (!writers.includes(share) && share.entries.length) share.noteRead(commits);
    }
    return [writers, xid];
  }

  /** Returns the open transaction's `xid`, `wal` and `recovered`, unless it has not written, or has failed. */
  *#transactionId(when) {
    const text = `SELECT CASE WHEN NOT pg_is_in_recovery() THEN (${when})::text END, ${STARTED}, ${this.#wal}`;
    const [[xid, started, positions]] = yield this.driver.query(text).catch((error) => (error.code === '25P02' ? [[]] : Promise.reject(error)));
    const [wal, recovered] = (positions ?? '').split(';');
    return xid ? { xid: `${xid}@${started}`, wal, recovered } : undefined;
  }

  /** Commits after the sidecar has the intent of each live share, and returns when it has their outcomes. */
  *#commit(act, shares, xid, going) {
    let [isDone, failure, staysOpen] = [false, undefined, false];
    let mark;
    for (const share of shares) {
      const [request, bursts] = [share.held ? share.commitRequest('replayed') : share.commitRequest('live', xid), burstsOf(share.run)];
      request.sharers = shares.map((each) => each.token);
      mark = shares.length === 1 && share.token === share.run.token && bursts.begin(this.target, request);
      if (mark) break;
      const channel = yield channelsOf(this.target).take();
      const answer = yield channel.ask(Object.assign(request, bursts.ask()));
      if (answer.go) {
        bursts.noteGo(this.target, request, answer);
        going.push(channel);
      } else {
        channel.release();
        isDone ||= !share.held;
        const recorded = JSON.parse(answer.outcome || '{}');
        failure ??= recorded.raised;
        staysOpen ||= recorded.stays_open;
      }
    }
    if (going.length && (isDone || failure)) {
      throw frames.refused({ code: 'diverged', message: 'tasks share this transaction, and one has already committed' });
    }
    // This undoes the live statements, and leaves the agent an empty transaction to end.
    const begin = this.#savepoints.length ? `SAVEPOINT "${this.#savepoints[0]}"` : 'BEGIN';
    if ((isDone || failure) && this.driver.isOpen) yield this.driver.query(`ROLLBACK; ${begin}`);
    const outcome = staysOpen ? {} : yield act();
    const failed = { ...outcome, stays_open: (this.isFile && this.driver.isOpen) || undefined };
    if (mark) burstsOf(shares[0].run).end(mark, reportOf(outcome.raised ? failed : {}), Boolean(outcome.raised));
    for (const channel of going.splice(0)) {
      yield reportOutcome(channel, outcome.raised ? failed : {});
      channel.release();
    }
    for (const share of shares) databasesOf(share.run).writes += 1;
    return failure ? { raised: failure } : outcome;
  }
}

function* giveUp(share, reason) {
  yield share.ask('hold', { reason, summary: share.entries.at(-1).statement.shown, cannot_go_on: true });
  throw frames.refused({ code: 'diverged', message: reason });
}

const reportOf = (outcome) => ({ outcome: JSON.stringify({ ...outcome, size: undefined }), failed: 'raised' in outcome });

function* reportOutcome(channel, outcome) {
  try {
    yield channel.ask(reportOf(outcome));
  } catch {
    // If the sidecar is gone, it has happened all the same, and a re-run finds that out.
  }
}

module.exports = { Link };
