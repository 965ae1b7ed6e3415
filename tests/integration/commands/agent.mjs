// Like agent.py, with Node's ways to start a command.
import { exec, execSync, spawn, spawnSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { appendFileSync, existsSync, openSync, readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect as connectSecurely } from 'node:tls';

const [NOTES, CONTROL] = process.argv.slice(2);
const LOG = openSync(`${NOTES}/notes.log`, 'a');
const note = (what, members) =>
  appendFileSync(LOG, `${JSON.stringify({ what, pid: process.pid, ...members })}\n`);

const pool = {};
let runs = 0;

let engine = process.env.ENGINE && spawn(process.env.ENGINE);

const ways = {
  kept: (program, { line }) =>
    new Promise((resolve) => {
      if (!engine || engine.exitCode !== null || engine.signalCode) engine = spawn(program);
      engine.stdout.once('data', (answer) => resolve([String(answer)]));
      engine.stdin.write(`${line}\n`);
    }),
  posted: async (url) => [(await fetch(url, { method: 'POST', body: 'x' })).status],
  pooled(port, { way }) {
    pool[port] ??= (way === 'tls' ? connectSecurely : connect)({ host: '127.0.0.1', port, rejectUnauthorized: false });
    pool[port].write('x');
    return new Promise((resolve) => pool[port].once('data', (data) => resolve([String(data)])));
  },
  exec: (script, options) =>
    new Promise((resolve) =>
      exec(script, options, (error, out, err) => resolve([error?.code ?? error?.signal ?? 0, out, err])),
    ),
  execSync(script, options) {
    try {
      return [0, String(execSync(script, { stdio: 'pipe', ...options }))];
    } catch (error) {
      return [error.status, error.message];
    }
  },
  spawnSync(words, options) {
    const done = spawnSync(words[0], words.slice(1), options);
    return [done.status ?? done.error?.code ?? done.signal, String(done.stdout)];
  },
  spawn: (words, { input, ...options }) =>
    new Promise((resolve) => {
      const [child, chunks] = [spawn(words[0], words.slice(1), options), []];
      if (input) child.stdin.end(input);
      child.stdout.on('data', (chunk) => chunks.push(chunk));
      child.on('close', (status) => resolve([status, chunks.join(''), child.spawnargs]));
    }),
};

async function work(steps) {
  const results = [];
  const run = runs++;
  for (const step of JSON.parse(steps)) {
    if (step === 'hold') {
      note('hold');
      while (!existsSync(`${NOTES}/go`)) await sleep(10);
    } else {
      const { sh, how = 'exec', model, ...options } = step;
      if (model) await (await fetch(model, { method: 'POST', body: JSON.stringify({ model: 'm', messages: results }) })).text();
      results.push(await ways[how](sh, { cwd: process.env.WORK, ...options }));
    }
  }
  note('results', { run, results });
}

const server = createServer(async (request, response) => {
  if (request.method === 'GET') {
    const url = `http://127.0.0.1:${server.address().port}/rpc`;
    response.writeHead(request.url === '/.well-known/agent-card.json' ? 200 : 404, { 'content-type': 'application/json' });
    return response.end(
      JSON.stringify({
        ...{ name: 'commands', description: '', version: '1', capabilities: { streaming: true }, skills: [] },
        supportedInterfaces: [{ url, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
        ...{ defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'] },
      }),
    );
  }
  const { id, method, params } = JSON.parse(await text(request));
  if (method !== 'SendStreamingMessage') {
    response.writeHead(200, { 'content-type': 'application/json' });
    return response.end(JSON.stringify({ jsonrpc: '2.0', id, error: { code: -32001, message: 'no task' } }));
  }
  const isNamed = params.message.parts[0].text.includes('{task}');
  const [taskId, contextId] = [isNamed ? randomUUID() : `task-${process.hrtime.bigint()}`, params.message.contextId ?? 'context'];
  const send = (result) => response.write(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result })}\n\n`);
  response.writeHead(200, { 'content-type': 'text/event-stream' });
  send({ task: { id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } } });
  await sleep(0); // the event must leave before a command blocks the loop
  await work(params.message.parts[0].text.replaceAll('{task}', taskId));
  send({ statusUpdate: { taskId, contextId, status: { state: 'TASK_STATE_COMPLETED' } } });
  return response.end();
});

if (CONTROL) await work(readFileSync(CONTROL, 'utf8'));
else server.listen(0, '127.0.0.1', () => note('start'));
