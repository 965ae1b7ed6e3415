// An agent with a history for each conversation, whose prompts show its start and the time.
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import http from 'node:http';

const START = new Date().toISOString();
const [histories, tasks] = [{}, {}];

async function post(path, body) {
  const options = { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) };
  return (await fetch(process.env.UPSTREAM + path, options)).json();
}

async function ask(history, text) {
  history.push({ role: 'user', content: text });
  const system = { role: 'system', content: `Up since ${START}. It is ${new Date().toLocaleString()}.` };
  const reply = { choices: [{ message: { role: 'assistant', content: 'Noted.' } }], echo: null };
  const answer = await post('/v1/chat/completions', { model: 'gpt-4o', messages: [system, ...history], reply });
  history.push(answer.choices[0].message);
}

async function work({ contextId = randomUUID(), parts }) {
  const history = (histories[contextId] ??= []);
  const worker = JSON.parse(readFileSync('behaviour.json', 'utf8')).posts_pid ? process.pid : 0;
  await ask(history, `${parts[0].text} at ${new Date().toISOString()}`);
  await post('/pay', { sum: Math.random(), worker, reply: { echo: null } });
  await ask(history, 'Sum up.');
  const artifacts = [{ artifactId: 'a', parts: [{ text: `${history.length} messages` }] }];
  const task = { id: randomUUID(), contextId, artifacts, status: { state: 'TASK_STATE_COMPLETED' } };
  return { task: (tasks[task.id] = task) };
}

async function answer(request) {
  if (request.method === 'GET') {
    const url = `http://127.0.0.1:${request.socket.localPort}/rpc`;
    const supportedInterfaces = [{ url, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }];
    return { name: 'clerk', description: 'Pays.', version: '1', capabilities: {}, skills: [], supportedInterfaces };
  }
  const { id, params } = JSON.parse(Buffer.concat(await request.toArray()).toString());
  const result = params.message ? await work(params.message) : tasks[params.id];
  return { jsonrpc: '2.0', id, ...(result ? { result } : { error: { code: -32001, message: '?' } }) };
}

http
  .createServer(async (request, response) => {
    response.setHeader('content-type', 'application/json').end(JSON.stringify(await answer(request)));
  })
  .listen(0, '127.0.0.1');
