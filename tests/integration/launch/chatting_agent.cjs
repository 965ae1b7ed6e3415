// @ts-check
// The twin of chatting_agent.py.
'use strict';

const { execFile, execFileSync, spawn } = require('node:child_process');
const { randomBytes, randomUUID } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const net = require('node:net');
const { setTimeout: sleep } = require('node:timers/promises');
const { promisify } = require('node:util');

const [PORT, SHOP, , PYTHON] = process.argv.slice(2);
const OWN = `http://127.0.0.1:${PORT}`;
const run = promisify(execFile);
/** @type {Set<string>} */
const jobs = new Set();
/** @type {[string, string][]} */
const kept = [];
/** @type {string | undefined} */
let key;
let checker = 'nobody';
let reading = 0;

/** @param {string} url @param {string} body */
async function post(url, body) {
  const answer = await fetch(url, { method: 'POST', body, headers: { 'content-type': 'application/json' } });
  if (!answer.ok) throw new Error(await answer.text());
  await answer.text();
}

/** @param {string} who */
async function pay(who, body = '') {
  await post(`${SHOP}/pay/${who}`, JSON.stringify({ id: randomUUID(), for: body }));
}

/** @param {number} port @param {string} text */
async function exchange(port, text) {
  const socket = net.connect(port, '127.0.0.1', () => socket.write(text));
  await once(socket, 'data');
  socket.destroy();
}

/** @param {string} port @param {string} who */
const chatAt = (port, who) => exchange(Number(port), `POST /chat HTTP/1.0\r\nContent-Length: ${who.length + 4}\r\n\r\n${who} pay`);

async function work() {
  for (;;) {
    await sleep(10);
    for (const who of jobs) if (jobs.delete(who)) await pay(who);
  }
}

class StdioClientTransport {
  start() {
    return spawn(PYTHON, [`${__dirname}/order_server.py`], { stdio: ['pipe', 'pipe', 'inherit'] });
  }
}
const orders = new StdioClientTransport().start();

/** @type {Record<string, (who: string) => unknown>} */
const actions = {
  pay,
  model: (who) => post(`${SHOP}/${who}/v1/chat/completions`, JSON.stringify({ model: 'gpt-4o', messages: [{ role: 'user', content: `from ${who}` }] })),
  parallel: (who) => Promise.all([pay(who), pay(who)]),
  async request(who) {
    const [answer] = await once(http.request(`${SHOP}/pay/${who}`, { method: 'POST' }).end('{}'), 'response');
    if (answer.resume().statusCode !== 200) throw new Error(answer.statusCode);
  },
  file: (who) => fs.promises.writeFile(`${who}.txt`, who),
  socket: (who) => exchange(Number(new URL(SHOP).port), `PING /socket/${who} HTTP/0.9\r\n\r\n`),
  command: (who) => run('bash', ['-c', `echo ${who} >> commands.txt && curl -sf -d 1 ${SHOP}/curl/${who}`]),
  program: (who) => execFileSync(process.execPath, ['-e', 'fetch(process.argv[1], { method: "POST" })', `${SHOP}/program/${who}`]),
  async mcp(who) {
    const request = { jsonrpc: '2.0', id: randomUUID(), method: 'tools/call', params: { name: 'order', arguments: { who } } };
    orders.stdin.write(`${JSON.stringify(request)}\n`);
    const answer = String(await once(orders.stdout, 'data'));
    if (!JSON.parse(answer).result) throw new Error(answer);
  },
  async wait(who) {
    await (await fetch(`${SHOP}/waiting/${who}`)).text();
    while (!fs.existsSync(`../${who}.go`)) await sleep(10);
  },
  async odd_calls(who) {
    fs.writeFileSync(`../${who}.json`, JSON.stringify(await require('./odd_calls.cjs').outcomes()));
  },
  key: (who) => post(`${SHOP}/keys/${who}`, (key ??= randomBytes(16).toString('hex'))),
  timed: (who) => pay(who, `at ${performance.now().toFixed(1)}`),
  worker: () => void work(),
  enqueue: (who) => jobs.add(who),
  check: (who) => (checker = who),
  leave: (who) => kept.push([who, `${who} leave wait`]),
  drain: () => pay(...(kept.pop() ?? ['', ''])),
  own_client: (who) => post(`${OWN}/chat`, `${who} pay`),
  own_front: (who) => post(`${require('node:fs').readFileSync('../front', 'utf8')}/chat`, `${who} pay`),
  own_command: (who) => run('curl', ['-sf', '-d', `${who} pay`, `${OWN}/chat`]),
  own_direct: (who) => run('curl', ['--noproxy', '*', '-sfd', `${who} pay`, `${OWN}/chat`]),
  own_socket: (who) => chatAt(PORT, who),
  own_front_socket: (who) => chatAt(new URL(fs.readFileSync('../front', 'utf8')).port, who),
};

/** @param {string} text */
async function act(text) {
  const [who, ...names] = text.split(' ');
  for (const name of names) await actions[name](who);
}

const card = {
  name: 'chatting', description: '', version: '1', capabilities: { streaming: true }, skills: [],
  supportedInterfaces: [{ url: `${OWN}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
};
const [tasks, owners] = [new Map(), new Map()];

const server = http.createServer(async (request, response) => {
  const now = performance.now(); // like a token bucket, it compares the readings of all requests
  if (now < reading) fs.writeFileSync('../backwards', '');
  reading = now;
  let body = '';
  for await (const chunk of request) body += chunk;
  if (request.method === 'GET') return response.setHeader('content-type', 'application/json').end(JSON.stringify(card));
  if (request.url !== '/rpc') {
    if (request.url === '/stream') response.write('do');
    try {
      await act(body);
    } catch (error) {
      return response.end(String(error));
    }
    return response.end(request.url === '/stream' ? 'ne' : 'done');
  }
  const { id, method, params } = JSON.parse(body);
  if (method !== 'SendStreamingMessage') {
    if (checker !== 'nobody') await act(`${checker} pay file`); // like middleware that checks a caller
    const task = owners.get(params?.id) === request.headers.authorization && tasks.get(params?.id);
    if (task && method === 'CancelTask') task.status.state = 'TASK_STATE_CANCELED';
    const outcome = task ? { result: task } : { error: { code: -32001, message: 'no task' } };
    return response.setHeader('content-type', 'application/json').end(JSON.stringify({ jsonrpc: '2.0', id, ...outcome }));
  }
  const task = { id: randomUUID(), contextId: randomUUID(), status: { state: 'TASK_STATE_WORKING' } };
  const send = (/** @type {object} */ result) => response.write(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result })}\n\n`);
  tasks.set(task.id, task);
  owners.set(task.id, request.headers.authorization);
  response.setHeader('content-type', 'text/event-stream');
  send({ task });
  try {
    await act(params.message.parts[0].text);
    task.status.state = 'TASK_STATE_COMPLETED';
  } catch {
    task.status.state = 'TASK_STATE_FAILED';
  }
  send({ statusUpdate: { taskId: task.id, contextId: task.contextId, status: task.status } });
  return response.end();
});
fs.writeFileSync('../pid', String(process.pid));
server.listen(Number(PORT), '127.0.0.1');
