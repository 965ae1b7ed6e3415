// Uses one of Node's drivers for SQLite in many ways, and returns everything that it sees.
const { inspect } = require('node:util');

const classOf = (name) => (name === 'node:sqlite' ? require(name).DatabaseSync : require(name));

function common(db, note) {
  const insert = db.prepare('INSERT INTO orders (item, amount) VALUES (?, ?)');
  const select = db.prepare('SELECT item, amount FROM orders ORDER BY id');
  note(() => db.prepare('PRAGMA journal_mode = WAL').get().journal_mode);
  note(() => db.prepare("SELECT ? AS b, 1e999 AS f, -0.0 AS z, NULL AS n, 'é' AS \"__proto__\"").all('x'));
  note(() => db.prepare("SELECT x'00ff' AS b").get());
  note(() => db.prepare("SELECT x'00ff' AS b").all());
  note(() => select.get());
  note(() => insert.run('tea', 1));
  note(() => insert.run('tea', 2));
  note(() => db.prepare('INSERT INTO orders (item) VALUES (:item) RETURNING id').get({ item: 'cake' }));
  note(() => [...db.prepare("INSERT INTO orders (item) VALUES ('a'), ('b') RETURNING id").iterate()]);
  note(() => db.prepare("INSERT INTO orders (item) VALUES ('a') RETURNING id").all());
  note(() => db.exec("INSERT OR FAIL INTO orders (item) VALUES ('kept'), ('tea')"));
  note(() => db.exec("INSERT OR IGNORE INTO orders (item) VALUES ('tea')"));
  note(() => db.exec("UPDATE accounts SET balance = balance + 1; UPDATE accounts SET balance = balance * 2"));
  note(() => db.exec('SELEC 1'));
  note(() => db.prepare('SELECT * FROM late').all());
  note(() => db.exec('CREATE TABLE late (name text REFERENCES accounts DEFERRABLE INITIALLY DEFERRED)'));
  note(() => db.prepare('SELECT * FROM late').all());
  note(() => [...db.prepare('SELECT abs(column1) FROM (VALUES (1), (-9223372036854775807 - 1))').iterate()]);
  note(() => [...db.prepare('WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 200) SELECT i FROM n').iterate()].length);
  note(() => {
    for (const row of select.iterate()) return row;
  });

  db.exec('PRAGMA foreign_keys = ON');
  note(() => db.exec("INSERT INTO late VALUES ('nobody')"));
  for (const statements of [
    ['BEGIN', "INSERT INTO late VALUES ('nobody')", 'COMMIT', 'ROLLBACK'],
    ['BEGIN IMMEDIATE', "INSERT INTO orders (item) VALUES ('undone')", 'ROLLBACK'],
    ['BEGIN', "INSERT INTO orders (item) VALUES ('lost')", "INSERT OR ROLLBACK INTO orders (item) VALUES ('tea')", 'COMMIT'],
    ['SAVEPOINT a', 'SAVEPOINT a', "INSERT INTO orders (item) VALUES ('inner')", 'RELEASE a', "INSERT INTO orders (item) VALUES ('outer')", 'RELEASE a'],
  ]) {
    for (const text of statements) note(() => [db.exec(text) && undefined, db.inTransaction ?? db.isTransaction]);
  }
  note(() => select.all());
  return { insert, select };
}

const OWN = {
  'better-sqlite3'(db, note, { insert, select }) {
    const nested = db.transaction((item) => insert.run(item, 1));
    note(() => db.transaction(() => [nested('one'), note(() => nested('one')), nested('two')]).immediate());
    note(() => db.transaction(() => [nested('three'), nested('one')])());
    note(() => [select.pluck().all(), select.raw().get(), select.expand().get(), select.expand(false).safeIntegers().get()]);
    note(() => ['one', 'two'].map((item) => db.prepare('SELECT id FROM orders WHERE item = ?').bind(item).get()));
    note(() => insert.run('too few'));
    note(() => db.pragma('user_version', { simple: true }));
    note(() => db.function('twice', { deterministic: true }, (value) => 2 * value).prepare('SELECT twice(4)').get());
    for (const row of select.iterate()) note(() => select.busy && insert.run(`busy ${row.item}`, 1));
  },
  'node:sqlite'(db, note, { select }) {
    select.setReadBigInts(true);
    note(() => select.iterate().take(2).toArray());
    db.function('twice', { deterministic: true }, (value) => 2 * value);
    note(() => db.prepare('SELECT twice(4)').get());
  },
  async libsql(db, note, { insert, select }, address) {
    note(() => db.transaction(() => insert.run(['one', 1]))());
    note(() => [select.pluck().all(), select.pluck(false).raw().safeIntegers().all()]);
    const client = require('@libsql/client').createClient({ url: `file:${address}` });
    const batch = ["INSERT INTO orders (item) VALUES ('batch')", "SELECT *, x'01' FROM orders"];
    for (const each of [batch, batch]) await client.batch(each, 'write').then((sets) => note(() => sets), (error) => note(() => error.code));
  },
};

module.exports = async (name, address) => {
  const [found, logged] = [[], []];
  const db = new (classOf(name))(address, name === 'better-sqlite3' ? { verbose: (text) => logged.push(text) } : {});
  const note = (action) => {
    try {
      found.push(inspect(action(), { depth: 9 }).replace(address, '').replace(/duration: [\d.e-]+/g, '').replace(/\s+/g, ' '));
    } catch (error) {
      const isDrivers = error instanceof (require(name).SqliteError ?? Error);
      found.push([isDrivers, error.name, error.message, { ...error }, error.stack.includes(__filename)]);
    }
  };
  await OWN[name](db, note, common(db, note), address);
  db.exec('BEGIN');
  db.exec('DELETE FROM orders');
  if (name === 'libsql') db.exec('ROLLBACK'); // its statements keep a closed connection alive
  db.close();
  return [...found, logged.filter((text) => /total_changes|main\./.test(text))];
};
module.exports.classOf = classOf;
