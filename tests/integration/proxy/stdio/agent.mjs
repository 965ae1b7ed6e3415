// The twin of agent.py, with the TypeScript SDK of MCP.
import { randomUUID } from 'node:crypto';
import { appendFileSync, existsSync, openSync } from 'node:fs';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from '@modelcontextprotocol/sdk/client/index.js';
import { StdioClientTransport } from '@modelcontextprotocol/sdk/client/stdio.js';
import { ListRootsRequestSchema } from '@modelcontextprotocol/sdk/types.js';

const [cwd, port, command, ...args] = process.argv.slice(2);
const LOG = openSync(`${cwd}/notes.log`, 'a');
const note = (what) => appendFileSync(LOG, `${JSON.stringify({ what, pid: process.pid })}\n`);

async function connect() {
  const env = { ...(existsSync(`${cwd}/inherit`) && process.env), ACCOUNT: 'ann' };
  const client = new Client({ name: 'shopper', version: '1' }, { capabilities: { roots: {} } });
  client.setRequestHandler(ListRootsRequestSchema, () => ({ roots: [{ uri: 'file:///home' }] }));
  await client.connect(new StdioClientTransport({ command, args, env, cwd, stderr: 'pipe' }));
  await client.listTools();
  return client;
}

async function names(client) {
  const found = [];
  for (const kind of ['tools', 'prompts', 'resources', 'resourceTemplates']) {
    let cursor;
    do {
      const page = await client[`list${kind[0].toUpperCase()}${kind.slice(1)}`](cursor && { cursor });
      found.push(...page[kind].map((each) => each.name));
      cursor = page.nextCursor;
    } while (cursor);
  }
  return found.join(',');
}

async function work(text) {
  let client = shared;
  const results = [];
  for (const [name, item] of text.split(' ').map((each) => each.split('='))) {
    if (name === 'own') client = await connect();
    else if (name === 'lists') results.push(await names(client));
    else if (name === 'hold') for (note('hold'); !existsSync(`${cwd}/go`); ) await sleep(10);
    else {
      const call = client.callTool({ name, arguments: { item: { uuid: randomUUID(), pid: `${process.pid}` }[item] ?? item } });
      results.push(await call.then((result) => result.content[0].text, (error) => `error: ${error.message}`));
    }
  }
  if (client !== shared) await client.close();
  return results.join('|');
}

const shared = await connect();
note('agent');
createServer(async (request, response) => {
  const answer = (body) => response.setHeader('content-type', 'application/json').end(JSON.stringify(body));
  if (request.method === 'GET') {
    return answer({
      name: 'shopper', description: '', version: '1', skills: [], capabilities: { streaming: true },
      supportedInterfaces: [{ url: `http://127.0.0.1:${port}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
      defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'],
    });
  }
  const { id, method, params } = await json(request);
  if (method !== 'SendStreamingMessage') return answer({ jsonrpc: '2.0', id, error: { code: -32001, message: 'no such task' } });
  const event = (result) => response.write(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result })}\n\n`);
  const ids = { taskId: randomUUID(), contextId: 'c' };
  response.setHeader('content-type', 'text/event-stream');
  event({ task: { id: ids.taskId, contextId: 'c', status: { state: 'TASK_STATE_WORKING' } } });
  const text = await work(params.message.parts[0].text);
  event({ artifactUpdate: { ...ids, artifact: { artifactId: 'a', parts: [{ text }] } } });
  event({ statusUpdate: { ...ids, status: { state: 'TASK_STATE_COMPLETED' } } });
  return response.end();
}).listen(Number(port), '127.0.0.1');
