// The twin of drawing_agent.py.
'use strict';

const { execFileSync } = require('node:child_process');
const { randomBytes, randomUUID } = require('node:crypto');
const fs = require('node:fs');
const http = require('node:http');
const { setTimeout: sleep } = require('node:timers/promises');

const DIRECTORY = process.argv[2];
const PUT = 'fetch(process.argv[1], { method: "POST", body: crypto.randomUUID() })';

const post = async (url, body) => (await fetch(url, { method: 'POST', body: JSON.stringify(body) })).text();
const isFirstRun = () => !fs.existsSync(`${DIRECTORY}/go`);

async function waitForGo() {
  while (isFirstRun()) await sleep(10);
}

let key;
const processKey = () => (key ??= randomBytes(16).toString('hex'));

const scenarios = {
  async invoice(shop, { wait }) {
    const reference = `INV-${Math.floor(Date.now() / 1000)}-${new Date().toISOString()}`;
    await post(`${shop}/invoices`, reference);
    await wait();
    await post(`${shop}/mails`, reference);
  },
  async branches(shop, { wait }) {
    for (let number = 0; number < 13; number += 1) {
      await post(`${shop}/${Math.random() < 0.5 && Date.now() % 3 ? 'heads' : 'tails'}`, number);
    }
    await wait();
  },
  async lottery(_, { say }) {
    say(`number ${Math.floor(Math.random() * 1e12)}`);
    const file = fs.openSync(`${DIRECTORY}/late`, 'a');
    while (!fs.existsSync(`${DIRECTORY}/die`)) await sleep(10);
    const isFirst = fs.fstatSync(file).size === 0;
    fs.writeSync(file, `${Math.random()}\n`);
    if (isFirst) process.kill(process.pid, 'SIGKILL');
  },
  async password(shop, { wait }) {
    const word = randomBytes(24).toString('base64url');
    await post(`${shop}/users`, { greeting: `Welcome, use ${word}` });
    await wait();
    await post(`${shop}/mails`, word);
  },
  async nonce(shop, { wait }) {
    await (await fetch(`${shop}/read?iv=${randomBytes(12).toString('hex')}&text=${isFirstRun()}`)).text();
    await wait();
  },
  async sealed(_, { say }) {
    say(`${randomBytes(12).toString('hex')} ${isFirstRun()}`);
    await waitForGo();
  },
  async voucher(shop, { say, wait }) {
    const code = randomBytes(16).toString('base64url');
    say(`your code: ${code}`);
    await wait();
    await post(`${shop}/vouchers`, code);
    say(`${code} is valid`);
  },
  async keeper(shop, { wait }) {
    await post(`${shop}/keys`, processKey());
    await wait();
  },
  async teller(_, { say }) {
    say(processKey());
  },
  async processes(shop, { wait }) {
    execFileSync('sh', ['-c', '"$0" -e "$1" "$2"; "$0" -e "$1" "$2"', process.execPath, PUT, shop]);
    await wait();
  },
  async approval(shop, { ask }) {
    const form = { request: { id: `edit-${Date.now()}-${Math.random().toString(16).slice(2)}` } };
    ask({ form }, (answer) => post(`${shop}/refunds`, [form, answer]));
  },
};

const waiting = new Map();

async function execute(message, send) {
  const [text, id] = [message.parts[0].text, message.taskId ?? randomUUID()];
  const ids = { taskId: id, contextId: message.contextId ?? id };
  const status = (state, more) => send({ statusUpdate: { ...ids, status: { state: `TASK_STATE_${state}`, ...more } } });
  const say = (said) => send({ artifactUpdate: { ...ids, artifact: { artifactId: 'a', parts: [{ text: said }] } } });
  const wait = () => (say('waiting'), waitForGo());
  const ask = (data, then) => {
    waiting.set(id, then);
    status('INPUT_REQUIRED', { message: { messageId: randomUUID(), role: 'ROLE_AGENT', parts: [{ data }] } });
  };
  const then = waiting.get(id);
  waiting.delete(id);
  if (!then) send({ task: { id, contextId: ids.contextId, status: { state: 'TASK_STATE_WORKING' } } });
  await (then ? then(text) : scenarios[text.split(' ')[0]](text.split(' ')[1], { say, wait, ask }));
  if (!waiting.has(id)) status('COMPLETED');
}

const server = http.createServer(async (request, response) => {
  let body = '';
  for await (const chunk of request) body += chunk;
  const call = JSON.parse(body || '{}');
  const envelope = { jsonrpc: '2.0', id: call.id };
  response.setHeader('content-type', call.method === 'SendStreamingMessage' ? 'text/event-stream' : 'application/json');
  if (call.method === 'SendStreamingMessage') {
    const send = (result) => response.write(`data: ${JSON.stringify({ ...envelope, result })}\n\n`);
    await execute(call.params.message, send).catch(console.error);
    return response.end();
  }
  const url = `http://127.0.0.1:${server.address().port}/rpc`;
  const card = {
    name: 'drawing', description: '', version: '1', capabilities: { streaming: true }, skills: [],
    supportedInterfaces: [{ url, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
    defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'],
  };
  return response.end(JSON.stringify(body ? { ...envelope, error: { code: -32001, message: 'no task' } } : card));
});
fs.writeFileSync(`${DIRECTORY}/pid`, String(process.pid));
server.listen(0, '127.0.0.1');
