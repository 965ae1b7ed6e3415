// A run's side of the conversation about its databases. `sidecar/proxy/kinds/transactions.py` describes the requests, and
// `_dhp_hook/database/databases.py` and `statements.py` are the same for Python.
'use strict';

const frames = require('./frames.cjs');
const fresh = require('./fresh.cjs');
const { guarded } = require('./patching.cjs');
const proxy = require('./proxy.cjs');
const runs = require('./runs.cjs');
const { beforeUse } = require('./reports.cjs');

const PATH = '/.dhp/database';
const ROWS_BYTES_MAX = 4 << 20;
const BATCH_BYTES_MAX = 1 << 20;
const [IDLE_MAX, SHOWN_MAX, PARSED_MAX, PARSED_BYTES_MAX] = [4, 2000, 2048, 4096];
const TIME = /\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d\.\d{3} ?[+-]\d\d:\d\d/g;
const WRITES = ['write', 'script', 'stream in'];

const idle = [];

/** A connection to the sidecar. An idle one keeps no process alive. */
class Channel {
  static async take() {
    let channel;
    while ((channel = idle.pop()) && !channel.frames.socket.readable) channel.frames.close();
    channel ??= Object.assign(new Channel(), { frames: await runs.using(null, () => frames.open(PATH, '')) });
    channel.frames.socket.ref();
    return channel;
  }

  /** Returns the answer to a request, or throws the sidecar's refusal. */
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
    if (idle.length < IDLE_MAX && this.frames.socket.writable) idle.push(this) && this.frames.socket.unref();
    else this.frames.close();
  }
}

async function ask(request) {
  const channel = await Channel.take();
  return channel.ask(request).finally(() => channel.release());
}

const parsed = new Map();

/** Returns what a text does, as `_dhp_hook/database/sql.py` describes it. */
async function parse(text) {
  if (parsed.has(text)) return parsed.get(text);
  const statement = await ask({ op: 'parse', token: '', text });
  if (parsed.size >= PARSED_MAX) parsed.clear();
  if (text.length <= PARSED_BYTES_MAX) parsed.set(text, statement);
  return statement;
}

/** Has the sidecar journal that a run uses a database in a way that is not recorded. */
const report = (run, target) => beforeUse({ path: target }, run);

/** The same before that use. It throws if the run must not make it, as in the replay of an earlier turn. */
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
  #reads = [];
  #size = 0;

  constructor(token) {
    this.token = token;
  }

  noteRead(read, statements, size) {
    this.#reads.push([read, statements]);
    if ((this.#size += size) >= BATCH_BYTES_MAX) this.flush();
  }

  /** Has the reads journalled, before anything that may depend on them. It blocks, but not for a commit. */
  flush() {
    if (!this.#reads.length) return;
    const reads = this.#reads.splice(0);
    const statements = [...new Set(reads.flatMap(([, texts]) => texts))];
    this.#size = 0;
    const request = { op: 'reads', token: this.token, reads: reads.map(([each]) => each), statements };
    guarded('the reads of a database', () => proxy.askNow(PATH, this.token, JSON.stringify(request)));
  }
}

const databasesOf = (run) => (run.databases ??= new RunDatabases(run.token));

/** Returns one statement of a transaction. `text` has all that tells it from others. */
const entryOf = (statement, text, ids = [], operation = undefined) => ({
  statement, text, ids, operation, result: '',
  key: require('node:crypto').createHash('sha256').update(text).digest('hex').slice(0, 32),
});

/** What one run has done in a connection's open transaction. Tasks may share a connection. */
class Part {
  entries = [];
  /** The sidecar's number of the recorded transaction that has answered every statement so far, or 0. */
  held = 0;
  size = 0;
  /** Whether the results of all statements are kept. */
  isWhole = true;
  /** Whether one of them writes for certain, and whether only the server knows. */
  writes = false;
  mayWrite = false;

  constructor(run, token, database) {
    Object.assign(this, { run, token, database, after: databasesOf(run).writes });
  }

  request(op, members) {
    const { target, identity } = this.database;
    return { op, token: this.token, target, database: identity, held: this.held, at: this.entries.length, ...members };
  }

  ask(op, members) {
    return ask(this.request(op, members));
  }

  /** Adds a statement. One that is too large for a replay still counts in the key of a write. */
  add(entry) {
    this.writes ||= WRITES.includes(entry.statement.kind);
    this.mayWrite ||= entry.statement.kind === 'may write';
    this.size += entry.result.length + 100;
    this.isWhole &&= Boolean(entry.result) && this.size <= ROWS_BYTES_MAX;
    if (!this.isWhole) entry.result = '';
    if (this.isWhole || (this.writes && this.size <= 16 * ROWS_BYTES_MAX) || !this.entries.length) this.entries.push(entry);
  }

  get #rows() {
    return this.isWhole ? this.entries.map(({ key, result }) => [key, result]) : null;
  }

  get #shown() {
    return this.entries.map(({ statement }) => Buffer.from(statement.shown.slice(0, SHOWN_MAX)).toString());
  }

  commitRequest(mode, xid) {
    const { entries } = this;
    const texts = entries.flatMap((each) => [each.text, ...each.ids]).join('\n');
    // pg writes a time field by field. The hook knows a reading by its milliseconds.
    const text = Buffer.from([texts, ...(texts.match(TIME) ?? []).map((each) => Date.parse(each.replace(' ', 'T').replace(' ', '')))].join('\n'));
    return this.request('commit', {
      mode, xid, rows: mode === 'live' ? this.#rows : null, statements: this.#shown,
      values: entries.map((each) => (each.text.length <= SHOWN_MAX ? JSON.parse(each.text) : each.key)),
      tables: [...new Set(entries.flatMap((each) => each.statement.tables))].sort(),
      summary: (entries.find((each) => each.statement.kind !== 'read') ?? entries[0]).statement.shown,
      fresh: guarded('a transaction', () => fresh.header(this.run, '', text)) ?? '',
    });
  }

  /** Notes that it has ended without changing anything. */
  noteRead(commits) {
    const { target, identity } = this.database;
    if (!this.isWhole) report(this.run, target);
    else if (!this.token.endsWith('?') || runs.all().length < 2) {
      const read = { target, database: identity, rows: this.#rows, commits, after: this.after };
      databasesOf(this.run).noteRead(read, this.#shown, this.size);
    }
  }
}

module.exports = { ROWS_BYTES_MAX, Channel, Part, parse, report, announce, databasesOf, entryOf };
