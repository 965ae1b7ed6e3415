// Uses pg in many ways, and returns everything that it sees.
const pg = require('pg');

const seen = (value) => {
  if (value instanceof Error) return [value instanceof pg.DatabaseError, value.name, value.message, value.code, value.constraint];
  if (Array.isArray(value)) return value.map(seen);
  const { command, rowCount, rows, fields } = value;
  return [value.constructor.name, command, rowCount, require('node:util').inspect(rows, { depth: 9 }), fields.map((each) => [each.name, each.dataTypeID])];
};

module.exports = async (connectionString) => {
  const [pool, client, found] = [new pg.Pool({ connectionString, max: 2 }), new pg.Client({ connectionString }), []];
  const note = async (promise) => found.push(await promise.then(seen, seen));
  const insert = 'INSERT INTO orders (item, amount) VALUES ($1, $2) RETURNING *';
  pool.on('connect', (each) => each.query("SET application_name = 'shop'"));

  const early = client.query('SELECT 1 AS early');
  await client.connect();
  await note(early);
  client.setTypeParser(20, BigInt);
  await note(client.query('SELECT $1::bytea AS b, $2::timestamptz AS t, $3::jsonb AS j, $4::int[] AS a, 9007199254740993 AS n, NULL AS z',
    [Buffer.from([0, 255]), new Date(86_400_000), { a: ['é'] }, [1, 2]]));
  await note(client.query({ text: 'SELECT 1.5::numeric, interval \'1 day\'', rowMode: 'array' }));
  await note(client.query({ text: 'SELECT generate_series(1, 5)', rows: 2 }));
  await note(client.query({ text: 'SELECT $1::int AS n', values: [7], binary: true }));
  await note(client.query({ text: 'SELECT 1', types: { getTypeParser: () => () => { throw new RangeError('no'); } } }));
  await note(client.query(''));
  await note(client.query('SELEC 1'));
  await note(client.query('SELECT $1::text', [{ toPostgres() { throw new TypeError('no'); } }]));

  await note(client.query(`${insert} -- \ud83d`, ['half \ud83d', 0]));
  await note(client.query(insert, ['nul \0', 0]));
  await note(client.query({ name: 'order', text: insert, values: ['tea', 1] }));
  await note(client.query({ name: 'order', values: ['cake', 2] }));
  await note(pool.query(insert, ['tea', 3]));
  await note(pool.query("UPDATE accounts SET balance = balance + 1; SELECT * FROM accounts ORDER BY 1"));
  await note(pool.query('BEGIN; UPDATE accounts SET balance = balance * 2; COMMIT'));
  await note(new Promise((resolve, reject) => client.query(insert, ['milk', 4], (error, result) => (error ? reject(error) : resolve(result)))));

  const values = ['jam', 5];
  const queued = ['BEGIN', [insert, values], 'SAVEPOINT a', [insert, values], 'SELECT 1', 'ROLLBACK TO a', 'COMMIT'];
  for (const each of await Promise.allSettled(queued.map((each) => client.query(...[each].flat())))) found.push(seen(each.value ?? each.reason));
  const own = await pool.connect();
  for (const each of ['BEGIN', 'DELETE FROM orders', 'SELECT count(*) FROM orders', 'ROLLBACK', 'BEGIN', 'SELECT 1/0', 'COMMIT']) await note(own.query(each));
  for (const each of ['CREATE TABLE once (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)', 'INSERT INTO once VALUES (1), (1)', 'SHOW application_name']) {
    await note(own.query(each));
  }
  own.release();
  for (const each of await Promise.all(['ann', 'bob', 'ann', 'bob'].map((name) => pool.query('SELECT * FROM accounts WHERE name = $1', [name])))) found.push(seen(each));
  await note(pool.query('SELECT * FROM orders ORDER BY id'));

  const last = client.query("UPDATE accounts SET balance = 0 WHERE name = 'bob'");
  await new Promise((resolve) => client.once('drain', () => client.end(resolve)));
  await note(last);
  await note(client.query('SELECT 1'));
  await pool.end();
  return found;
};
