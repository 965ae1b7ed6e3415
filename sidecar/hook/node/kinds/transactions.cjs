// Records and replays the transactions of one connection to Postgres. It follows `_dhp_hook/database/transactions.py`.
//
// A live statement runs as it does alone, and its outcome is kept until its transaction ends. A replayed one is not
// sent. But BEGIN, COMMIT, savepoints, settings and session locks always are, so the next transaction can be a live one.
//
// An outcome is JSON: a `result`, or what was `raised`. One that `is_cut` is not the server's last word. An operation
// has the agent's `text` and `values`, its `run` and `token`, and `send()`, which returns the live outcome.
'use strict';

const { Channel, PROCESS, Share, ROWS_BYTES_MAX, announce, databasesOf, entryOf, keyOf, parse, report } = require('./databases.cjs');
const frames = require('../core/frames.cjs');
const { note } = require('../core/proxy.cjs');
const { answersOf, beforeUse } = require('../core/reports.cjs');
const runs = require('../core/runs.cjs');

const UUID = /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}/g;
const ALWAYS_SENT = ['begin', 'savepoint', 'release', 'set'];
const LAST_IDS = ['lastval', 'currval'];
const UNIQUE_VIOLATION = '"23505"';
const OTHER_PATH = 'a transaction began like a recorded one, and then went on differently';
const STARTED = 'extract(epoch FROM pg_postmaster_start_time())::text';
const WAL = "CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || ' ' || pg_current_wal_insert_lsn()" +
  " || ';' || coalesce(pg_last_wal_replay_lsn(), '0/0') END";
const SYSTEM = '(SELECT system_identifier::text FROM pg_control_system())';
/** When a transaction gets an id. A NOTIFY, or a write to a foreign table, assigns none by itself. */
const [ALWAYS, IF_ASSIGNED] = ['txid_current()', 'txid_current_if_assigned()'];
const IF_CHANGED = `CASE WHEN EXISTS (SELECT 1 FROM pg_foreign_table) THEN ${ALWAYS} ELSE ${IF_ASSIGNED} END`;

/** By target, the tables that this process has emptied before its first run. They lack the recorded writes. */
const emptied = new Map();

const stored = (outcome) => (outcome.is_cut || outcome.size > ROWS_BYTES_MAX ? '' : JSON.stringify({ ...outcome, size: undefined }));
const hasAny = (words, names) => names.some((each) => words.includes(each));
const ignore = () => {};

/**
 * The transactions of one connection. Its `driver` has `isOpen`, which says whether it is in one, `send(text)`, which
 * returns an outcome, and `query(text)`, which returns rows or throws.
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

  constructor(target, driver) {
    Object.assign(this, { target, driver });
  }

  /** Whether a statement that no run has asked for must be seen all the same. */
  concerns(text) {
    const empties = !runs.hasServed() && /\b(drop|truncate|delete)\b/i.test(text);
    return empties || this.#shares.size + this.#passed.length > 0 || /(^|;|\*\/)\s*((re)?set|discard)\b|set_config|\btemp/i.test(text);
  }

  /** Runs or replays a statement, and returns its outcome. */
  async execute(operation) {
    if (operation.mayPoll) return this.#poll(operation);
    if (!(operation.run || this.concerns(operation.text))) return operation.send(); // it has only waited for its turn
    const [statement, { isOpen }, { run }] = [await parse(operation.text), this.driver, operation];
    const { kind, tables, words } = statement;
    const ends = kind === 'commit' || kind === 'rollback';
    if (!isOpen) await this.#noteIdle();
    else if (!ends) await this.#addPassed();
    if (ends) return this.#end(operation.send, kind === 'commit');
    this.#hasLocks ||= statement.locks || kind === 'write' || kind === 'script' || words.includes('create');
    if (statement.setting) this.#noteSetting(statement, operation);
    if (statement.makes_temporary) for (const each of tables) this.#temporary.add(each);
    if (!run && statement.empties && !runs.hasServed()) emptied.set(this.target, [...(emptied.get(this.target) ?? []), ...tables]);
    const database = run && !ALWAYS_SENT.includes(kind) && (await this.#open(operation));
    if (!database) return operation.send();
    if (kind.startsWith('stream') || (kind === 'script' && isOpen && words.includes('begin'))) {
      this.noteUnrecorded(operation, statement.shown, kind !== 'stream');
      await this.noteBypass(operation);
      return operation.send();
    }
    const share = isOpen ? this.#share(operation, database) : new Share(run, operation.token, database);
    const entry = this.#entry(statement, operation);
    if (statement.bare && run.rerun) entry.older = this.#entry({ ...statement, bare: '' }, operation).text;
    if ((database.replays || share.held) && (await this.#find(share, entry))) return this.#replay(share, entry, isOpen);
    await this.#checkState(share, entry);
    if (share.continues && !share.held) {
      // Where a query sees the newest commits anyway, it may follow rows of any age.
      const isolation = statement.is_query && (await this.#valueOf('SHOW transaction_isolation'));
      if (isolation !== 'read committed') await this.#catchUp(share);
    }
    const outcome = await (isOpen ? this.#live(share, entry) : this.#liveAlone(share, entry));
    if (database.replays && outcome.raised && entry.result.includes(UNIQUE_VIOLATION)) await share.ask('collided', { key: entry.key, summary: statement.shown });
    return outcome;
  }

  /** Runs a background loop's statement. It counts for the tasks at work only if it changes a row, and before its commit. */
  async #poll({ text, send }) {
    const [{ isOpen }, count] = [this.driver, () => beforeUse({ path: this.target }, null)];
    if (!isOpen) await this.#noteIdle();
    if (/^\s*begin/i.test(text)) return send();
    this.#hasLocks = true;
    if (!(this.#identity && answersOf(null))) return count(), send();
    if (!isOpen) await this.driver.query('BEGIN');
    const outcome = await send();
    if (outcome.is_cut || (!outcome.raised && (await this.#transactionId(IF_CHANGED).catch(() => true)))) count();
    const ended = isOpen ? {} : this.driver.send(outcome.raised ? 'ROLLBACK' : 'COMMIT');
    return outcome.is_cut || !(await ended).raised ? outcome : ended;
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
  async noteBypass({ run, token, text }) {
    if (this.driver.isOpen) return;
    try {
      const { kind, words, shown } = await parse(text);
      if (kind === 'stream' || kind === 'read' || hasAny(words, [...this.#temporary])) return;
      await new Share(run, token, { target: this.target, identity: '' }).ask('bypass', { words, summary: shown, is_new: false });
    } catch (error) {
      if (run.rerun) throw error; // a first run must work without the sidecar
    }
  }

  async #addPassed() {
    for (const [operation, statement] of this.#passed.splice(0)) {
      const database = await this.#open(operation);
      const share = database && this.#share(operation, database);
      if (share?.held || share?.continues) await this.#catchUp(share);
      share?.add(entryOf(statement, JSON.stringify(statement.shown)));
    }
  }

  async #noteIdle() {
    [this.#localSettings, this.#passed, this.#hasLocks] = [{}, [], false];
    // These have ended in a way that was not seen.
    for (const share of this.#shares.values()) if (share.writes || share.mayWrite) report(share.run, this.target);
    this.#shares.clear();
    for (const [system, wal] of [[SYSTEM, WAL], [SYSTEM, 'NULL'], ["''", WAL], ["''", 'NULL']]) {
      if (this.#identity !== undefined) return;
      const [[cluster, number, user] = []] = await this.#retried(
        `SELECT ${system}, oid::text, current_user || ' ' || current_setting('search_path'), ${IF_ASSIGNED}, ${wal} ` +
        'FROM pg_database WHERE datname = current_database()',
      ).catch(() => []);
      if (number) [this.#identity, this.#settings.connection, this.#wal] = [`${cluster}/${number}`, user, wal];
    }
    this.#identity ??= '';
  }

  /** Repeats a query that has timed out or lacked resources, which says nothing about the server's features. */
  async #retried(text, tries = 3) {
    try {
      return await this.driver.query(text);
    } catch (error) {
      if (!/^(53|57014)/.test(error.code)) throw error;
      if (tries > 1) return this.#retried(text, tries - 1);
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
    const text = JSON.stringify({ text: statement.bare || operation.text, parameters: operation.values, settings, emptiedBy });
    const ids = (text.match(UUID) ?? []).filter((each) => operation.run.texts.has(each) || databasesOf(operation.run).ids.has(each));
    return entryOf(statement, ids.reduce((all, each) => all.replaceAll(each, '?'), text), ids, operation);
  }

  async #open({ run, token }) {
    const [{ opened }, key] = [databasesOf(run), `${this.target} ${this.#identity}`];
    if (!this.#identity) return announce(run, this.target);
    if (opened.has(key)) return opened.get(key);
    const database = { target: this.target, identity: this.#identity };
    const share = new Share(run, token, database);
    let answer = await share.ask('open', { is_new: false });
    for (const each of answer.ids ?? []) databasesOf(run).ids.add(each);
    while (answer.query) answer = await share.ask('checked', { found: await this.#valueOf(answer.query), facts: answer.facts });
    if (run.rerun && !(answer.passes || 'replays' in answer)) return database; // as in `#find`, so the run asks again
    if (!opened.has(key)) opened.set(key, answer.passes ? null : Object.assign(database, { replays: answer.replays }));
    return opened.get(key);
  }

  /** Returns the one value of a query, or '' if it fails. */
  #valueOf(query) {
    return this.driver.query(query).then(([[value]]) => value, () => '');
  }

  // --- live statements ---------------------------------------------------------------------------------------------

  async #live(share, entry) {
    const outcome = await entry.operation.send();
    const { kind, is_query: isQuery, ensures } = entry.statement;
    entry.operation = undefined;
    if (share.isOpen && kind === 'may write' && !outcome.raised) this.#hasLocks ||= Boolean(await this.#transactionId(IF_ASSIGNED));
    share.onlyEnsures &&= isQuery || ensures;
    share.runsAgain ||= this.#hasLocks || Boolean(outcome.raised) || kind === 'rollback to';
    if (entry.statement.tables.length) for (const each of LAST_IDS) this.#lost.delete(each);
    entry.result = share.isWhole ? stored(outcome) : '';
    share.add(entry);
    return outcome;
  }

  /** Runs a statement that commits by itself. A write gets a transaction, so its rows precede its commit. */
  async #liveAlone(share, entry) {
    const { kind } = entry.statement;
    if (kind === 'script') return this.#script(share, entry);
    if (kind !== 'write' && kind !== 'may write') return this.#live(share, entry).finally(() => share.noteRead(true));
    await this.driver.query('BEGIN');
    this.#shares.set(share.run, share);
    const outcome = await this.#live(share, entry);
    if (outcome.is_cut) { // the agent has stopped waiting, so the ROLLBACK is only queued
      this.#shares.clear();
      this.driver.send('ROLLBACK');
      return outcome;
    }
    try {
      const committed = await this.#end(() => this.driver.send('COMMIT'), true);
      return committed.raised ? committed : outcome;
    } finally {
      if (this.driver.isOpen) await this.driver.send('ROLLBACK');
    }
  }

  async #script(share, entry) {
    share.add(entry);
    const channel = await Channel.take();
    const answer = await channel.ask(share.commitRequest('direct'));
    const outcome = answer.go ? await entry.operation.send() : JSON.parse(answer.outcome || '{}');
    if (answer.go) await reportOutcome(channel, outcome);
    channel.release();
    if (!answer.go) await this.#bringBack(share, entry);
    databasesOf(share.run).writes += 1;
    return outcome;
  }

  /** Asks for a review before a live statement that needs what a replay has not brought back. */
  async #checkState(share, { statement, ids }) {
    if (statement.makes_temporary) for (const each of statement.tables) this.#lost.delete(each);
    const lost = statement.words.find((each) => this.#lost.has(each));
    const isReplaced = ids.some((each) => databasesOf(share.run).replacedIds.has(each) && !share.run.given.has(each));
    const reason = lost ? `a statement needs ${lost}, which ended with the connection of an earlier run`
      : isReplaced && "a statement has the agent's id of this task, and the rows have that of an earlier run";
    if (reason) await share.ask('hold', { reason, summary: statement.shown });
  }

  // --- replayed statements -----------------------------------------------------------------------------------------

  /** Gives an entry its recorded outcome, if it has one. */
  async #find(share, entry) {
    const { tables, words, shown, is_query: isQuery, ensures } = entry.statement;
    const answer = await share.ask('next', {
      key: entry.key, older_key: entry.older && keyOf(entry.older), summary: shown,
      words: tables.length ? [] : words, writes: databasesOf(share.run).writes,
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
    else if (share.held) await this.#catchUp(share);
    return false;
  }

  /** Goes on live in a transaction that began as a replay, if its reads still give the same rows. */
  async #catchUp(share) {
    if (share.held) share.goLive();
    for (const { operation, statement, result } of share.entries.filter((each) => each.operation)) {
      const isRead = (statement.kind === 'read' || share.continues) && result.startsWith('{"result"');
      if (isRead && stored(await operation.send()) === result) continue;
      if (share.continues) await share.ask('stale', { summary: statement.shown });
      await giveUp(share, OTHER_PATH);
    }
    share.continues = '';
  }

  async #replay(share, entry, isOpen) {
    const { kind } = entry.statement;
    let outcome = JSON.parse(entry.result);
    share.add(entry);
    if (kind === 'rollback to' || kind === 'try lock') {
      outcome = await entry.operation.send();
      const isOther = kind === 'try lock' && stored(outcome) !== entry.result;
      if (isOther) await giveUp(share, 'a lock that an earlier run tried has another owner now');
    } else if (!outcome.raised) await this.#bringBack(share, entry);
    else if (isOpen) await this.driver.send('SELECT 1/0'); // the server must refuse what follows, as it did
    if (isOpen) return outcome;
    this.#shares.set(share.run, share);
    const committed = await this.#end(async () => ({}), true);
    return committed.raised ? committed : outcome;
  }

  /** Does to the connection what a replayed statement did, or notes what it lacks. */
  async #bringBack(share, { statement, ids, operation }) {
    const { kind, words, tables, local } = statement;
    for (const text of statement.settings) await this.driver.query(text);
    for (const each of kind === 'read' ? [] : LAST_IDS) this.#lost.add(each);
    for (const each of kind === 'read' ? [] : ids) if (share.run.texts.has(each)) databasesOf(share.run).replacedIds.add(each);
    const temporary = tables.filter((each) => this.#temporary.has(each));
    const listing = 'SELECT lower(relname) FROM pg_class WHERE relnamespace = pg_my_temp_schema()';
    if (!temporary.length || !(statement.makes_temporary || hasAny((await this.driver.query(listing)).flat(), temporary))) return;
    const readsOthers = hasAny(words, ['select', 'using', 'join']) || (words.includes('update') && words.includes('from'));
    const isBack = !readsOthers && local && !this.#lost.has(local) && !(await operation.send()).raised;
    for (const each of isBack ? [] : temporary) this.#lost.add(each);
  }

  // --- the end of a transaction ------------------------------------------------------------------------------------

  /** Ends the open transaction. `act` is the agent's own way. After a refusal, the transaction is rolled back. */
  async #end(act, commits) {
    const channels = [];
    try {
      await this.#addPassed();
      const shares = [...this.#shares.values()];
      this.#shares.clear();
      const [writers, xid] = await this.#writers(shares, commits);
      return await this.#commit(act, writers, xid, channels);
    } catch (error) {
      for (const each of channels) each.frames.send('', { unsent: true }), each.frames.close();
      this.#shares.clear();
      if (this.driver.isOpen) await this.driver.send('ROLLBACK');
      throw error;
    }
  }

  /** Notes the shares that have only read. Returns the others, and the server's id of the transaction. */
  async #writers(shares, commits) {
    const live = shares.filter((each) => !each.held && commits && (each.writes || each.mayWrite));
    const when = live.some((each) => each.writes) ? ALWAYS : IF_ASSIGNED;
    const onlyEnsure = live.every((each) => each.onlyEnsures && each.isWhole);
    const xid = live.length ? await this.#transactionId(onlyEnsure ? IF_CHANGED : when) : undefined;
    const writers = xid ? live : [];
    for (const share of shares) {
      if (share.held) {
        const { is, keys } = await share.ask('end', { commits });
        [share.replayedKeys, share.isOpen] = [keys, false];
        if (is === 'write') writers.push(share);
        if (!is && commits && !share.continues && (share.writes || share.mayWrite)) await giveUp(share, OTHER_PATH);
      } else if (!writers.includes(share) && share.entries.length) share.noteRead(commits);
    }
    return [writers, xid];
  }

  /** Returns the open transaction's `xid`, `wal` and `recovered`, unless it has not written, or has failed. */
  async #transactionId(when) {
    const text = `SELECT CASE WHEN NOT pg_is_in_recovery() THEN (${when})::text END, ${STARTED}, ${this.#wal}`;
    const [[xid, started, positions]] = await this.driver.query(text).catch((error) => (error.code === '25P02' ? [[]] : Promise.reject(error)));
    const [wal, recovered] = (positions ?? '').split(';');
    return xid ? { xid: `${xid}@${started}`, wal, recovered } : undefined;
  }

  /** Commits after the intent of each live share is durable, and returns after their outcomes are. */
  async #commit(act, shares, xid, going) {
    let [isDone, failure] = [false, undefined];
    for (const share of shares) {
      const channel = await Channel.take();
      const request = share.held ? share.commitRequest('replayed') : share.commitRequest('live', xid);
      const answer = await channel.ask({ ...request, sharers: shares.map((each) => each.token) });
      if (answer.go) going.push(channel);
      else {
        channel.release();
        isDone ||= !share.held;
        failure ??= JSON.parse(answer.outcome || '{}').raised;
      }
    }
    if (going.length && (isDone || failure)) {
      throw frames.refused({ code: 'diverged', message: 'tasks share this transaction, and one has already committed' });
    }
    // This undoes the live statements, and leaves the agent an empty transaction to end.
    if ((isDone || failure) && this.driver.isOpen) await this.driver.query('ROLLBACK; BEGIN');
    const outcome = await act();
    for (const channel of going.splice(0)) await reportOutcome(channel, outcome.raised ? outcome : {}).then(() => channel.release());
    for (const share of shares) databasesOf(share.run).writes += 1;
    return failure ? { raised: failure } : outcome;
  }
}

async function giveUp(share, reason) {
  await share.ask('hold', { reason, summary: share.entries.at(-1).statement.shown, cannot_go_on: true });
  throw frames.refused({ code: 'diverged', message: reason });
}

/** If the sidecar is gone, it has happened all the same, and a re-run finds that out. */
const reportOutcome = (channel, outcome) =>
  channel.ask({ outcome: JSON.stringify({ ...outcome, size: undefined }), failed: 'raised' in outcome }).catch(ignore);

module.exports = { Link };
