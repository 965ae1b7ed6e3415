// @ts-check
// The interpreter in Node, on the A2A SDK. agent.py is its twin, and describes both.
import { execFile, execFileSync, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { existsSync, mkdirSync, openSync, readFileSync, writeFileSync, writeSync } from 'node:fs';
import { lookup } from 'node:dns';
import { request } from 'node:http';
import { uptime } from 'node:os';
import { text as textOf } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { AgentCard, Task, TaskArtifactUpdateEvent, TaskState, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import { Client } from '@modelcontextprotocol/sdk/client/index.js';
import { StdioClientTransport } from '@modelcontextprotocol/sdk/client/stdio.js';
import { StreamableHTTPClientTransport } from '@modelcontextprotocol/sdk/client/streamableHttp.js';
import { ElicitRequestSchema } from '@modelcontextprotocol/sdk/types.js';
import express from 'express';
// @ts-expect-error: the checker has no types for it
import { Redis } from 'ioredis';
import Database from 'libsql';
import pg from 'pg';

/** @typedef {Record<string, any>} Word */

const settings = JSON.parse(process.argv[2]);
const traits = new Set(settings.traits);
const { newId } = await import(`${process.cwd()}/packages/node_modules/library/library.mjs`);
const [BURST, RATE] = [10_000, 10_000];
const NOISE = ['-c', "od -An -N6 -tx1 /dev/urandom | tr -d ' \\n'"];
const PATIENT = { timeout: 3_600_000 };
const [SHORT_MS, LONG_MS, POLL_MS, EARLY_MS] = [100, 900_000, 50, 10];
process.env.TZ = `Etc/${readFileSync(`${settings.gates}/zone`, 'utf8')}`;
/** @type {Record<string, string>} */
const PREAMBLES = { date: `Today is ${new Date().toDateString()}.`, time: `It is ${new Date().toLocaleString('en-US')}.` };
const UNLOCK = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const cache = settings.redis && new Redis(settings.redis);
const [memory, jobs, askers, polls, tables] = [new Map(), new Map(), new Map(), new Map(), new Set()];
const bucket = { tokens: BURST, at: performance.now() };
/** @type {number | undefined} */
let lockFile;

/** @param {string} what @param {unknown} [value] */
const note = (what, at = '', value) => writeSync(1, `\n${JSON.stringify({ note: what, at, pid: process.pid, clock: uptime(), value })}\n`);
const bodyOf = (/** @type {Word} */ word, /** @type {string[]} */ seen) => ({ at: word.at, seen: [...seen] });
/** @param {string} file @param {string[]} args @param {string} [cwd] */
const outputOf = async (file, args, cwd) => (await promisify(execFile)(file, args, { cwd })).stdout;

/** @param {Word} word @param {string} path @param {object} [json] */
async function http(word, path, json) {
  const base = word.relayed ? `http://127.0.0.1:${settings.port}${settings.mount}/relay` : settings.services;
  const [url, body] = [base + path, json && JSON.stringify(json)];
  const options = { method: body ? 'POST' : 'GET', headers: { 'content-type': 'application/json' } };
  let status, text;
  if (word.client === 'usual') {
    const answer = await fetch(url, { ...options, ...(body && { body }) });
    [status, text] = [answer.status, await answer.text()];
  } else {
    const answer = await new Promise((resolve, reject) => request(url, { ...options, lookup }, resolve).on('error', reject).end(body));
    [status, text] = [answer.statusCode, await textOf(answer)];
  }
  if (status !== 200) throw new Error(`${status} ${text}`);
  return text;
}

/** @param {Word} word @param {string[]} seen @param {AbortSignal} [signal] @param {object[]} earlier */
async function complete(word, seen, signal, earlier = []) {
  const messages = [...earlier, { role: 'user', content: JSON.stringify(bodyOf(word, seen)) }];
  const body = JSON.stringify({ model: 'gpt-4o', stream: false, messages });
  const options = { method: 'POST', headers: { 'content-type': 'application/json' }, body, signal };
  const answer = await fetch(`${settings.services}/v1/chat/completions`, options);
  if (!answer.ok) throw new Error(`${answer.status} ${await answer.text()}`);
  return JSON.parse(await answer.text()).choices[0].message.content;
}

/** @param {Word} word @param {number} ms */
const pause = (word, ms) => (word.timer === 'usual' ? new Promise((resolve) => setTimeout(resolve, ms)) : sleep(ms));

/** @param {(client: any) => Promise<any>} work */
async function connected(work) {
  const client = new pg.Client(settings.postgres);
  await client.connect();
  try {
    return await work(client);
  } finally {
    await client.end();
  }
}

/** @param {string} statement @param {string[]} parameters */
const sql = (statement, ...parameters) => connected(async (client) => (await client.query(statement, parameters)).rows[0]?.answer);

/** @type {any} All tasks share this connection. The first of them opens it, and cleans up. */
let file;

/** @param {Word} word @param {string} statement @param {string[]} parameters */
async function sqlOf(word, statement, ...parameters) {
  if (word.database === 'postgres') return await sql(statement, ...parameters);
  if (!file) {
    file = new Database(settings.sqlite, { timeout: 600_000 });
    file.exec("DELETE FROM audit WHERE path = 'stale'");
    file.exec('CREATE INDEX IF NOT EXISTS by_label ON orders (label)');
  }
  const text = statement.replace('md5(random()::text)', 'hex(randomblob(8))').replace(/\$\d/g, '?');
  return file.prepare(text).all(parameters)[0]?.answer;
}

/** @param {any} transport */
async function mcpClient(transport) {
  const client = new Client({ name: 'interpreter', version: '1' }, { capabilities: { elicitation: {} } });
  client.setRequestHandler(ElicitRequestSchema, async (/** @type {any} */ { params }) => {
    return { action: 'accept', content: { answer: await askers.get(params.message).question(params.message) } };
  });
  await client.connect(transport, PATIENT);
  await client.listTools(undefined, PATIENT);
  return client;
}

/** @param {Word} word @param {string[]} seen */
async function tool(word, seen) {
  const url = new URL(`${settings.mcp}/${word.at}`);
  const client = word.transport === 'stdio' ? shared : await mcpClient(new StreamableHTTPClientTransport(url));
  try {
    const result = await client.callTool({ name: word.do.slice(4), arguments: bodyOf(word, seen) }, undefined, PATIENT);
    if (result.isError) throw new Error(result.content[0].text);
    return result.content[0].text;
  } finally {
    if (client !== shared) await client.close();
  }
}

/** No frame awaits it, as when a route returns its promise. @param {Word} word @param {string[]} request @param {Function} reply */
async function answerRequest(word, request, reply) {
  await Promise.resolve();
  reply(JSON.parse(await http(word, `/pay/${word.at}`, bodyOf(word, request))));
}

/** @param {Word} word @param {string[]} seen @param {Job} job */
async function countLater(word, seen, job) {
  const answers = [];
  const counting = sleep(word.seconds * 1000).then(() => answers.length);
  while (answers.length < 4) {
    if (existsSync(`${settings.gates}/${job.words[0].at}`)) for (const _ of Array(100)) await sleep(10);
    answers.push(JSON.parse(await http({ client: 'usual' }, `/get/${word.at}`)));
  }
  seen.push(`${word.at}.count~${await counting}`);
  await job.step(word.payment, seen);
  return answers.at(-1);
}

/** @type {Record<string, (word: Word, seen: string[], job: Job) => unknown>} */
const WORDS = {
  async pay(word, seen) {
    if (word.in_helper) return new Promise((reply) => void answerRequest(word, seen, reply));
    return JSON.parse(await http(word, `/pay/${word.at}${word.keyed ? `?key=${newId()}` : ''}`, bodyOf(word, seen)));
  },
  pay_pid: async (word, seen) =>
    JSON.parse(await http(word, `/pay/${word.at}?pid=${process.pid}`, bodyOf(word, seen))),
  get: async (word) => JSON.parse(await (word.introspects ? http(word, '/introspect', { token: word.at }) : http(word, `/get/${word.at}`))),
  async model(word, seen) {
    const messages = [{ role: 'user', content: JSON.stringify(bodyOf(word, seen)) }];
    const text = await http(word, '/v1/chat/completions', { model: 'gpt-4o', stream: word.stream, messages });
    if (!word.stream) return JSON.parse(text).choices[0].message.content;
    const chunks = text.split('\n').filter((line) => line.startsWith('data: {'));
    return chunks.map((line) => JSON.parse(line.slice(6)).choices[0].delta.content ?? '').join('');
  },
  draw(word) {
    if (word.source === 'uuid') return randomUUID();
    return word.source === 'time' ? Date.now() : Math.random();
  },
  async say(word, seen, job) {
    if (job.waits) await new Promise((resolve) => job.speakers.push(resolve));
    job.artifact(word.at, seen);
  },
  async sleep(word, seen) {
    if (!word.budget) return sleep(word.seconds * 1000); // that is only in an example
    const began = performance.now();
    const spent = () => (Math.max(...Array.from({ length: 100 }, () => performance.now())) - began) / 1000;
    while (spent() < word.seconds) await sleep(10);
    seen.push(`${word.at}=${spent() > word.budget ? 'late' : 'in time'}`);
  },
  async wait(word) {
    const began = performance.now();
    await pause(word, word.seconds * 1000);
    if (performance.now() - began < word.seconds * 1000 - EARLY_MS) throw new Error('the wait was too short');
  },
  async race(word, seen, job) {
    const losers = new AbortController();
    const call = complete(word, seen, losers.signal);
    const answer = await Promise.race([call, sleep(word.gives_up ? SHORT_MS : LONG_MS, undefined, { signal: losers.signal })]);
    if (word.cancels) losers.abort();
    await job.conclude(word, seen, answer);
    return word.cancels ? undefined : call;
  },
  async timeout(word, seen, job) {
    const [ms, controller] = [word.gives_up ? SHORT_MS : LONG_MS, new AbortController()];
    const timer = word.timer === 'usual' ? undefined : setTimeout(() => controller.abort(), ms);
    const signal = timer ? controller.signal : AbortSignal.timeout(ms);
    let answer;
    try {
      answer = await complete(word, seen, signal);
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      clearTimeout(timer);
    }
    await job.conclude(word, seen, answer);
  },
  async poll(word, seen, job) {
    if (word.slows) return countLater(word, seen, job);
    const answers = [];
    for (const end = performance.now() + word.seconds * 1000; !answers.length || performance.now() < end; ) {
      answers.push(JSON.parse(await http({ client: 'usual' }, `/get/${word.at}`)));
      await pause(word, POLL_MS);
    }
    seen.push(`${word.at}.count~${answers.length}`);
    await job.step(word.payment, seen);
    return answers.at(-1);
  },
  async heartbeat(word, seen) {
    let beats = 0;
    const heart = setInterval(() => beats++, word.period * 1000);
    try {
      return await complete(word, seen);
    } finally {
      clearInterval(heart);
      note('beats', word.at, beats);
    }
  },
  dated(word, seen) {
    note('preamble', word.at, PREAMBLES[word.shows]);
    return complete(word, seen, undefined, [{ role: word.role, content: PREAMBLES[word.shows] }]);
  },
  compute(word) {
    for (const end = process.hrtime.bigint() + BigInt(word.seconds * 1e9); process.hrtime.bigint() < end; );
  },
  ask: (word, _seen, job) => job.question(word.at),
  command(word, _seen, { directory }) {
    const args = [...NOISE, word.at];
    return word.blocking ? execFileSync('sh', args, { encoding: 'utf8', cwd: directory }) : outputOf('sh', args, directory);
  },
  async coder(word, seen, job) {
    const [program, ...args] = [...(word.known ? settings.known_coder : settings.coder), JSON.stringify(bodyOf(word, seen))];
    if (!word.known) return outputOf(program, args);
    const { stdout } = spawn(program, [...args, `${job.ids?.taskId}`]);
    return new Promise((resolve) => stdout.once('data', (line) => resolve(String(line).trim())));
  },
  async order(word, seen, job) {
    const messages = [{ role: 'user', content: JSON.stringify(bodyOf(word, seen)) }];
    const tools = [{ type: 'function', function: { name: 'bash' } }];
    const answer = JSON.parse(await http({ client: 'usual' }, '/v1/chat/completions', { model: 'gpt-4o', messages, tools }));
    await job.run(word.words, seen);
    return outputOf('bash', ['-c', JSON.parse(answer.choices[0].message.tool_calls[0].function.arguments).command]);
  },
  async curl(word, seen) {
    const url = `${settings.services}/pay/${word.at}`;
    return JSON.parse(await outputOf('curl', ['-sSf', '--json', JSON.stringify(bodyOf(word, seen)), url]));
  },
  async insert(word, seen) {
    const [table] = word.at.split('.');
    if (word.lazy && !tables.has(table)) {
      tables.add(table);
      const exists = await sql('SELECT tablename AS answer FROM pg_catalog.pg_tables WHERE tablename = $1', table);
      if (!exists) await sql(`CREATE TABLE ${table} (name text)`).catch((error) => error.code === '42P07' || Promise.reject(error));
    }
    if (word.claims) await sqlOf(word, 'INSERT INTO claims VALUES ($1, $2)', word.at, `worker:${process.pid}`);
    return sqlOf(word, 'INSERT INTO orders VALUES ($1, $2, md5(random()::text)) RETURNING answer', word.at, JSON.stringify(seen));
  },
  select(word, seen, job) {
    if (word.detached) return new Promise((resolve) => setTimeout(() => sql('SELECT name FROM one').then(resolve)));
    return sqlOf(word, 'SELECT md5(random()::text) AS answer FROM one WHERE name NOT IN ($1, $2)', word.at, job.ids?.contextId ?? '');
  },
  transaction: (word, seen, job) =>
    connected(async (client) => {
      await client.query('BEGIN');
      await client.query("INSERT INTO orders VALUES ($1, $2, 'done')", [word.at, JSON.stringify(seen)]);
      await job.run(word.words, seen);
      await client.query(job.canceled ? 'ROLLBACK' : 'COMMIT');
      return 'done';
    }),
  mcp_look: tool,
  mcp_book: tool,
  mcp_refund(word, seen, job) {
    askers.set(word.at, job);
    return tool(word, seen);
  },
  async counter(word, seen, job) {
    const count = await cache.incr(word.key);
    seen.push(`${word.at}=${count},${await cache.get(word.key)}`);
    await cache.get(`pending:${job.ids?.taskId}`);
  },
  async history(word, seen) {
    const length = await cache.rpush(word.key, JSON.stringify(bodyOf(word, seen)));
    const labels = (await cache.lrange(word.key, 0, -1)).map((/** @type {string} */ each) => JSON.parse(each).at);
    seen.push(`${word.at}=${length},${labels}`);
  },
  async lock(word, seen, job) {
    const token = randomUUID();
    if (!(await cache.set(word.key, token, 'PX', LONG_MS, 'NX'))) throw new Error('the lock is taken');
    await job.run(word.words, seen);
    if (!(await cache.eval(UNLOCK, 1, word.key, token))) throw new Error('the lock was lost');
  },
  async parallel(word, seen, job) {
    const branches = await Promise.all([job.run(word.words, [...seen]), job.run(word.beside, [...seen])]);
    seen.push(...branches.flatMap((each) => each.slice(seen.length)));
  },
  background: (word, seen, job) => void job.children.push(job.run(word.words, seen.slice(-1))),
  later: (word, seen, job) => {
    job.afterwards.push(word);
    if (word.stores && existsSync(`${settings.files}/answers`)) seen.push(readFileSync(`${settings.files}/answers`, 'utf8'));
  },
};

/** The state of one task, or of one request to /chat. */
class Job {
  canceled = false;
  waits = false;
  /** @type {any} */
  bus;
  /** @type {{taskId: string, contextId: string} | undefined} */
  ids;
  /** @type {string | undefined} */
  directory;
  /** @type {Promise<void> | undefined} The word that goes on between turns. */
  running;
  /** @type {any} Its open question. */
  asked;
  /** @type {(value?: unknown) => void} */
  wake = () => {};
  /** @type {Promise<string[]>[]} */
  children = [];
  /** @type {Word[]} */
  afterwards = [];
  /** @type {((value?: unknown) => void)[]} */
  speakers = [];

  /** @param {Word[]} words @param {string[]} seen */
  constructor(words, seen = []) {
    this.words = words;
    this.seen = [...seen];
  }

  /** @param {Word[]} words @param {string[]} seen */
  async run(words, seen) {
    for (const word of words) await this.step(word, seen);
    return seen;
  }

  /** @param {Word} word @param {string[]} seen */
  async step(word, seen) {
    await this.begin(word);
    if (this.canceled) return;
    try {
      const value = await WORDS[word.do](word, seen, this);
      if (value !== undefined) seen.push(`${word.at}~${value}`);
      note('end', word.at);
    } catch (error) {
      seen.push(`${word.at}!${error} ${/** @type {any} */ (error).cause ?? ''}`);
      note('error', word.at);
    }
  }

  /** @param {Word} word */
  async begin(word) {
    if (word.before && !this.canceled) {
      for (note('gate', word.at); !existsSync(`${settings.gates}/${word.at}`); ) await sleep(10);
    }
    if (!this.canceled) note('begin', word.at);
  }

  /** Pays for an outcome. @param {Word} word @param {string[]} seen @param {string} [answer] */
  async conclude(word, seen, answer) {
    seen.push(`${word.at}.outcome~${answer ?? 'gave up'}`);
    await this.step(word.payment, seen);
    note('gave up', word.at);
  }

  /** Asks from work that goes on between turns. @param {string} at */
  question(at) {
    return new Promise((answer) => {
      this.asked = { at, answer };
      this.wake();
    });
  }

  /** Runs words until the end or a question, whose label it returns. @param {string} [reply] */
  async advance(reply) {
    if (this.asked) this.asked.answer(reply);
    else if (reply) this.seen.push(`${this.words.shift()?.at}~${reply}`);
    this.asked = undefined;
    while (this.running || this.words.length) {
      const [word] = this.words;
      if (this.running) {
        if (!this.asked) await Promise.race([this.running, new Promise((resolve) => (this.wake = resolve))]);
        if (this.asked) return this.asked.at;
        this.running = undefined;
      } else if (word.do === 'ask') {
        await this.begin(word);
        return word.at;
      } else {
        this.words.shift();
        if (word.asks) this.running = this.step(word, this.seen);
        else await this.step(word, this.seen);
      }
    }
    for (const child of this.children) this.seen.push(...(await child));
    return undefined;
  }

  /** @param {Word} word */
  async linger(word) {
    await sleep(50);
    await this.run(word.words, this.seen.slice(-1));
    if (word.stores) await sleep(600).then(() => writeFileSync(`${settings.files}/answers`, 'stored ', { flag: 'a' }));
    note('settled', word.at);
  }

  /** @param {string} state @param {object} [message] */
  status(state, message) {
    const status = { state: `TASK_STATE_${state}`, message, timestamp: new Date().toISOString() };
    this.bus.publish(AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ ...this.ids, status })));
  }

  /** @param {string} at @param {string[]} seen */
  artifact(at, seen) {
    const artifact = { artifactId: at, parts: [{ text: JSON.stringify({ at, seen }) }] };
    this.bus.publish(AgentEvent.artifactUpdate(TaskArtifactUpdateEvent.fromJSON({ ...this.ids, artifact })));
  }
}

function enterNewDirectory() {
  if (!lockFile) writeSync((lockFile = openSync(`${settings.files}/.lock`, 'w')), `${process.pid}\n`);
  const directory = `${settings.files}/${newId()}`;
  mkdirSync(directory);
  writeFileSync(`${directory}/history`, `in ${directory}`);
  process.chdir(directory);
  return directory;
}

const executor = {
  /** @param {any} context @param {any} bus */
  async execute({ userMessage, taskId, contextId, task }, bus) {
    const said = JSON.parse(userMessage.parts[0].content.value);
    note('turn', said.at);
    if (said.words) jobs.set(taskId, new Job(said.words, memory.get(contextId)));
    const job = Object.assign(jobs.get(taskId), { bus, ids: { taskId, contextId }, waits: false });
    const begun = Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } });
    bus.publish(AgentEvent.task(task ? { ...task, status: begun.status } : begun));
    if (traits.has('workspace')) job.directory = enterNewDirectory();
    for (const speak of job.speakers.splice(0)) speak();
    const question = await job.advance(said.answer);
    if (job.canceled) return;
    if (question) {
      job.waits = true;
      job.status('INPUT_REQUIRED', { messageId: randomUUID(), role: 'ROLE_AGENT', parts: [{ text: question }] });
      return;
    }
    memory.set(contextId, job.seen.slice(-2));
    job.artifact('result', job.seen);
    for (const word of job.afterwards) note('lingers', word.at);
    job.status('COMPLETED');
    for (const word of job.afterwards) void job.linger(word);
  },
  /** @param {string} taskId @param {any} bus */
  async cancelTask(taskId, bus) {
    Object.assign(jobs.get(taskId), { bus, canceled: true }).status('CANCELED');
  },
};

/** @type {any} */
const tableStore = {
  /** @param {string} id */
  async load(id) {
    const text = await sql('SELECT task AS answer FROM tasks WHERE id = $1', id);
    return text && Task.fromJSON(JSON.parse(text));
  },
  /** @param {any} task */
  async save(task) {
    const statement = 'INSERT INTO tasks VALUES ($1, $2, $3) ON CONFLICT (id) DO UPDATE SET task = excluded.task';
    await sql(statement, task.id, JSON.stringify(Task.toJSON(task)), `${process.pid}`);
  },
};

/** @param {string} context */
async function conversationRow(context) {
  if (context) return await sql('SELECT label AS answer FROM claims WHERE label = $1', context);
  return await sql("INSERT INTO claims VALUES (gen_random_uuid(), 'client') RETURNING label AS answer");
}

class Handler extends /** @type {new (...args: unknown[]) => any} */ (DefaultRequestHandler) {
  /** @param {any} params @param {any} context */
  async getTask(params, context) {
    const task = await super.getTask(params, context).catch((/** @type {unknown} */ error) => {
      throw traits.has('own_stream') ? new Error('no such task') : error;
    });
    polls.set(task.id, (polls.get(task.id) ?? 0) + 1);
    const isWorking = task.status?.state === TaskState.TASK_STATE_WORKING;
    if (traits.has('poll_limit') && polls.get(task.id) > 1 && isWorking) throw new Error('rate limited');
    return task;
  }

  /** @param {any} params @param {any} context @returns {AsyncGenerator<any, void, undefined>} */
  async *sendMessageStream(params, context) {
    const { message } = params;
    if (message.parts[0].content.value.includes('"opens": true')) message.contextId = await conversationRow(message.contextId);
    if (!traits.has('own_stream')) yield* super.sendMessageStream(params, context);
    else yield { payload: { $case: 'task', value: Task.fromJSON({ id: 'stream', status: { state: 'TASK_STATE_FAILED' } }) } };
  }
}

/** @param {string} event */
const withMadeUpId = (event) => event.replace(/(?<=Update":\{)"taskId":"[^"]*","contextId":"[^"]*"/, () => `"taskId":"${randomUUID()}"`);

/** @param {any} incoming @param {any} response @param {() => void} next */
async function middleware(incoming, response, next) {
  if (traits.has('limiter')) {
    const now = performance.now();
    Object.assign(bucket, { tokens: Math.min(BURST, bucket.tokens + ((now - bucket.at) / 1000) * RATE) - 1, at: now });
    if (bucket.tokens < 0) return response.status(429).json('too many requests');
  }
  if (traits.has('private_card') && !incoming.headers['x-api-key']) return response.status(401).json('no key');
  if (traits.has('audit')) {
    await http({ client: 'usual' }, '/introspect', { token: 'caller' });
    await sql('INSERT INTO audit VALUES ($1)', incoming.path);
  }
  const [write, json] = [response.write.bind(response), response.json.bind(response)];
  const withOwnCode = (/** @type {any} */ body) => ({ ...body, error: { ...body.error, code: -32000 } });
  response.json = (/** @type {any} */ body) => json(body.error?.message === 'rate limited' ? withOwnCode(body) : body);
  if (traits.has('made_up_ids')) response.write = (/** @type {string} */ event) => write(withMadeUpId(event));
  return next();
}

async function claimJobs() {
  while (traits.has('poller')) {
    await sql("UPDATE one SET name = 'claimed' WHERE name = 'due'");
    await sleep(4 * POLL_MS);
  }
}

const [command, ...args] = settings.mcp_command;
const shared = await mcpClient(new StdioClientTransport({ command, args }));
const card = AgentCard.fromJSON({
  name: 'interpreter',
  description: 'Runs programs.',
  version: '1.0.0',
  supportedInterfaces: [{ url: `http://127.0.0.1:${settings.port}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
  capabilities: { streaming: !traits.has('poll_limit') || traits.has('own_stream') },
  defaultInputModes: ['text/plain'],
  defaultOutputModes: ['text/plain'],
});
const requestHandler = new Handler(card, traits.has('task_store') ? tableStore : new InMemoryTaskStore(), executor);
void claimJobs();
note('start');
const routes = express
  .Router()
  .use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }))
  .use('/rpc', jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }))
  .post('/chat', express.json(), async (/** @type {any} */ { body }, /** @type {any} */ response) => {
    response.json(await new Job([]).run(body, []));
  })
  .use('/relay', express.json(), async (/** @type {any} */ req, /** @type {any} */ res) => {
    res.send(await http({ client: 'usual' }, req.path, req.body));
  });
express().use(middleware).use(settings.mount || '/', routes).listen(settings.port, '127.0.0.1');
