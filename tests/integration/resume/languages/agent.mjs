// An A2A agent with a tool loop. Its arguments are those of application.py.
// With BUN, that program runs the loop as a resident child. With DATABASE, a tool inserts rows there.
import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { connect } from 'node:net';
import { text as read } from 'node:stream/consumers';

const [, script, directory, settings] = process.argv;
const { BUN, DATABASE, OPENAI_BASE_URL } = process.env;
const sql = DATABASE && (await import('postgres')).default(DATABASE);
let mailer;
let mailed = Promise.resolve();

const TOOLS = {
  // The connection stays open, as a database driver's does.
  mail(what) {
    mailer ??= connect(JSON.parse(settings).mail, '127.0.0.1');
    return (mailed = mailed.then(() => mailer.write(`${what}\n`) && once(mailer, 'data')));
  },
  insert: (what) => sql`INSERT INTO items VALUES (${randomUUID()}, ${what})`,
};

async function loop(text) {
  const messages = [{ role: 'user', content: text }];
  const tools = Object.keys(TOOLS).map((name) => ({ type: 'function', function: { name } }));
  if (sql) await sql`INSERT INTO turns VALUES (${randomUUID()}, ${text})`;
  for (;;) {
    const body = JSON.stringify({ model: 'primary', messages, tools });
    const headers = { 'Content-Type': 'application/json' };
    const response = await fetch(`${OPENAI_BASE_URL}/chat/completions`, { method: 'POST', headers, body });
    const { message } = (await response.json()).choices[0];
    if (!message.tool_calls) return message.content;
    const [{ id, function: call }] = message.tool_calls;
    const { what } = JSON.parse(call.arguments);
    await TOOLS[call.name](what);
    messages.push(message, { role: 'tool', tool_call_id: id, content: `${call.name} ${what}` });
  }
}

function card(host) {
  const modes = { defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'] };
  const supportedInterfaces = [{ url: `http://${host}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }];
  return { name: 'node', description: 'Mails.', version: '1', capabilities: {}, skills: [], supportedInterfaces, ...modes };
}

async function answer({ id, method, params: { message } }, run) {
  if (method !== 'SendMessage') return { jsonrpc: '2.0', id, error: { code: -32001, message: 'no such task' } };
  const text = await run(message.parts[0].text).catch(String);
  const status = { state: 'TASK_STATE_COMPLETED', message: { messageId: 'answer', role: 'ROLE_AGENT', parts: [{ text }] } };
  return { jsonrpc: '2.0', id, result: { task: { id: `t${process.hrtime.bigint()}`, contextId: message.contextId, status } } };
}

async function inChild() {
  const child = spawn(BUN, [script, directory, settings], { stdio: ['ignore', 'pipe', 'inherit'] });
  const [port] = await once(child.stdout, 'data');
  return async (body) => (await fetch(`http://127.0.0.1:${Number(port)}/prompt`, { method: 'POST', body })).text();
}

if (process.versions.bun) {
  const server = createServer(async (request, response) => {
    response.end(request.method === 'POST' ? await loop(await read(request)) : '');
  });
  server.listen(0, '127.0.0.1', () => console.log(String(server.address().port)));
} else {
  appendFileSync(`${directory}/notes.log`, `${JSON.stringify({ what: 'start', pid: process.pid })}\n`);
  const run = BUN ? await inChild() : loop;
  createServer(async (request, response) => {
    const value = request.method === 'GET' ? card(request.headers.host) : await answer(JSON.parse(await read(request)), run);
    response.setHeader('Content-Type', 'application/json').end(JSON.stringify(value));
  }).listen(0, '127.0.0.1');
}
