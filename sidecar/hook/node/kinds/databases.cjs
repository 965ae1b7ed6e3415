// A run's side of the conversation about its databases. `sidecar/recorder/proxy/kinds/transactions.py` describes the requests, and
// `_dhp_hook/database/databases.py` and `statements.py` are the same for Python.
'use strict';

const { BlockingChannel, Channel } = require('./channels.cjs');
const fresh = require('./fresh.cjs');
const { guarded } = require('../core/patching.cjs');
const runs = require('../core/runs.cjs');
const { beforeUse } = require('../core/reports.cjs');

const ROWS_BYTES_MAX = 4 << 20;
const BATCH_BYTES_MAX = 1 << 20;
const SAMPLE_CHARS = 8000;
const [SHOWN_MAX, PARSED_MAX, PARSED_BYTES_MAX] = [2000, 2048, 4096];
const TIME = /\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d{3})?( ?[+-]\d\d:\d\d)?/g;
const WRITES = ['write', 'script', 'stream in'];
/** A library may clean up once in each process, and find nothing. SQLite says whether rows have changed. */
const MAY_CHANGE_NOTHING = /^(update|delete|drop index if exists) /i;
const VERBS = ['alter', 'create', 'drop', 'truncate'];
const PROCESS = require('node:crypto').randomBytes(6).toString('hex');

let partsBegun = 0;

const isFile = (target) => target.startsWith('sql:/');
/** The drivers of SQLite block. */
const channelsOf = (target) => (isFile(target) ? BlockingChannel : Channel);

const parsed = new Map();

/** Returns what a text does, as `_dhp_hook/database/sql.py` describes it. */
function* parse(text, target) {
  // This needs no sidecar, so that its absence leaves no transaction open for the next task's writes.
  const end = /^\s*(commit|rollback)[\s;]*$/i.exec(text)?.[1];
  if (end) return { kind: end.toLowerCase(), shown: end, words: [end.toLowerCase()], tables: [] };
  const key = `${isFile(target)} ${text}`;
  if (parsed.has(key)) return parsed.get(key);
  const statement = yield channelsOf(target).ask({ op: 'parse', token: '', text, is_sqlite: isFile(target) });
  statement.ensures ||= isFile(target) && statement.kind === 'write' && MAY_CHANGE_NOTHING.test(statement.shown);
  if (parsed.size >= PARSED_MAX) parsed.clear();
  if (text.length <= PARSED_BYTES_MAX) parsed.set(key, statement);
  return statement;
}

/** Has the sidecar journal that a run uses a database in a way that is not recorded. */
const report = (run, target) => beforeUse({ path: target }, run);

/** Like `report`, before the use. It throws if the run must not make it, as in the replay of an earlier turn. */
function announce(run, target) {
  const error = report(run, target);
  if (error) throw error;
}

/** The databases of one run in this process. */
class RunDatabases {
  /** By target and identity: whether earlier runs have left transactions on it, or null if it is not recorded. */
  opened = new Map();
  /** How many transactions the run has committed, or replayed as committed. */
  writes = 0;
  /** Its ids for which a replayed write has left an earlier run's in the database. */
  replacedIds = new Set();
  /** The ids that the keys of earlier runs leave out, such as that of a context that their server has made. */
  ids = new Set();
  /** The shares of open transactions that have rows for the next `flush`. */
  open = new Set();
  #reads = [];
  #size = 0;

  constructor(token) {
    this.token = token;
  }

  noteRead(number, read, size) {
    this.#reads.push([number, read]);
    if ((this.#size += size) >= BATCH_BYTES_MAX) this.flush();
  }

  /** Has the reads journalled, before anything that may depend on them. It blocks, but not for a commit. */
  flush() {
    if (!this.#reads.length && !this.open.size) return;
    const numbered = [...this.#reads.splice(0), ...[...this.open].map((share) => [share.number, share.nextPiece()])];
    const reads = numbered.sort(([one], [other]) => one - other).map(([, read]) => read).filter(Boolean);
    this.open.clear();
    this.#size = 0;
    if (reads.length) sendReads(this.token, reads);
  }
}

/** Has reads journalled. If the token is in doubt, the sidecar takes them only from the one run at work. */
function sendReads(token, reads) {
  const request = { op: 'reads', token, reads, statements: [...new Set(reads.flatMap((each) => each.shown))] };
  const run = runs.current();
  guarded('the reads of a database', () => (run?.token === token && run.bursts?.addReads(request)) || BlockingChannel.offer(request));
}

const databasesOf = (run) => (run.databases ??= new RunDatabases(run.token));

const keyOf = (text) => require('node:crypto').createHash('sha256').update(text).digest('hex').slice(0, 32);
/** The sidecar takes no half of a surrogate pair, which `slice` may leave of an emoji. */
const wellFormed = (_, value) => (typeof value === 'string' ? Buffer.from(value).toString() : value);
const valueOf = (text) => (text.length <= SHOWN_MAX ? JSON.parse(text, wellFormed) : keyOf(text));
/** Returns both ends of a text of which `valueOf` has only the key. They may show it to be bookkeeping. */
const sampleOf = (text) => (text.length <= SHOWN_MAX ? '' : wellFormed('', `${text.slice(0, SAMPLE_CHARS)} ${text.slice(SAMPLE_CHARS).slice(-SAMPLE_CHARS)}`));
const isQuery = ({ statement, result }) => statement.is_query && result.startsWith('{"result"');
const rowOf = (entry) => [entry.key, entry.result, ...(isQuery(entry) ? ['query'] : [])];
const idsOf = (entries) => [...new Set(entries.flatMap((each) => each.ids))];
const shownOf = ({ statement }) => Buffer.from(statement.shown.slice(0, SHOWN_MAX)).toString();
/** Returns the milliseconds of a match of `TIME`. Prisma writes UTC without a zone. */
const millisecondsOf = ([time, , zone]) => Date.parse(`${time.slice(0, 10)}T${time.slice(11).replace(' ', '')}${zone ? '' : 'Z'}`);

/** Returns one statement of a transaction. `text` has all that tells it from others. */
const entryOf = (statement, text, ids = [], operation = undefined) => ({ statement, text, ids, operation, result: '', key: keyOf(text) });

/** What one run has done in a connection's open transaction. Python's `Share` describes the members. */
class Share {
  entries = [];
  number = (partsBegun += 1);
  #id = `${PROCESS}.${this.number}`;
  #journalled = 0;
  held = 0;
  continues = '';
  replayedKeys;
  isLive = false;
  onlyEnsures = true;
  hasChanged = false;
  runsAgain = false;
  size = 0;
  /** Whether the results of all statements are kept. */
  isWhole = true;
  /** Whether one of them writes for certain, and whether only the server knows. */
  writes = false;
  mayWrite = false;

  constructor(run, token, database, isOpen = false) {
    Object.assign(this, { run, token, database, isOpen, after: databasesOf(run).writes });
  }

  request(op, members) {
    const { target, identity } = this.database;
    return { op, token: this.token, target, database: identity, held: this.held, open: this.continues, ...members };
  }

  ask(op, members) {
    return channelsOf(this.database.target).ask(this.request(op, members));
  }

  /** Adds a statement. One that is too large for a replay still counts in the key of a write. */
  add(entry) {
    this.writes ||= WRITES.includes(entry.statement.kind);
    this.mayWrite ||= entry.statement.kind === 'may write';
    this.size += entry.result.length + 100;
    this.isWhole &&= Boolean(entry.result) && this.size <= ROWS_BYTES_MAX;
    if (!this.isWhole) entry.result = '';
    if (this.isWhole || (this.writes && this.size <= 16 * ROWS_BYTES_MAX) || !this.entries.length) this.entries.push(entry);
    if (!this.isOpen || this.held) return;
    this.isLive ||= !isQuery(entry);
    databasesOf(this.run).open.add(this);
  }

  /** Ends its replay. If the recorded transaction was open, this one takes its place in the journal. */
  goLive() {
    [this.held, this.isLive] = [0, true];
    if (this.continues) [this.#id, this.#journalled] = [this.continues, 0];
  }

  commitRequest(mode, identifier = {}) {
    const { entries } = this;
    const texts = entries.flatMap((each) => [each.text, ...each.ids]).join('\n');
    this.isOpen = false;
    // pg writes a time field by field. The hook knows a reading by its milliseconds.
    const times = [...texts.matchAll(TIME)].map(millisecondsOf);
    const text = Buffer.from([texts, ...times].join('\n'));
    this.run.draws?.noteDatesBefore(times);
    return this.request('commit', {
      mode, id: this.#id, xid: '', ...identifier, statements: entries.map(shownOf), replayed_keys: this.replayedKeys,
      rows: mode === 'live' && this.isWhole ? entries.map(rowOf) : null, ids: idsOf(entries),
      values: entries.map((each) => valueOf(each.text)),
      samples: entries.map((each) => sampleOf(each.text)),
      verbs: VERBS.filter((verb) => entries.some((each) => each.statement.words?.includes(verb))),
      tables: [...new Set(entries.flatMap((each) => each.statement.tables))].sort(),
      summary: (entries.find((each) => each.statement.kind !== 'read') ?? entries[0]).statement.shown,
      fresh: guarded('a transaction', () => fresh.header(this.run, '', text)) ?? '',
    });
  }

  get #mayBeAnothers() {
    return this.token.endsWith('?') && runs.all().length > 1;
  }

  /** Returns its rows from an index on. */
  #piece(at, members) {
    const [{ target, identity }, entries] = [this.database, this.entries.slice(at)];
    this.#journalled = this.entries.length;
    return { id: this.#id, target, database: identity, after: this.after, at, rows: entries.map(rowOf), shown: entries.map(shownOf), ids: idsOf(entries), ...members };
  }

  /** Returns the rows of an open transaction that the journal lacks, unless they may be another run's. */
  nextPiece() {
    if (!this.isOpen || this.held) return undefined;
    if (!this.isWhole) report(this.run, this.database.target);
    if (this.#mayBeAnothers) return undefined;
    return this.#piece(this.#journalled, { is_open: true, runs_again: this.runsAgain || !this.isWhole });
  }

  /** Notes that it has ended without changing anything. Of one that would have run again, the journal has only digests. */
  noteRead(commits) {
    this.isOpen = false;
    if (!this.isWhole) {
      report(this.run, this.database.target);
      return;
    }
    const piece = this.#piece(this.runsAgain ? 0 : this.#journalled, { commits });
    if (this.#mayBeAnothers) {
      databasesOf(this.run).flush();
      sendReads(this.token, [piece]);
    } else databasesOf(this.run).noteRead(this.number, piece, this.size);
  }
}

module.exports = {
  PROCESS, ROWS_BYTES_MAX, Share, parse, report, announce, channelsOf, databasesOf, entryOf, isFile, keyOf,
};
