// @ts-check
// agent.py in Node.
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

import { AgentCard, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import express from 'express';

const [DIRECTORY, SHOP, PORT] = process.argv.slice(2);
let tokens = { refresh_token: 'refresh/secret+0', access_token: '' };

/** @type {(path: string, body?: object, headers?: object) => Promise<string>} */
async function post(path, body = {}, headers = {}) {
  const options = { headers: { 'content-type': 'application/json', ...headers }, body: JSON.stringify(body) };
  const answer = await fetch(SHOP + path, { method: 'POST', ...options });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.text();
}

/** @type {Record<string, (cart: string) => Promise<unknown>>} */
const steps = {
  url: (cart) => post(`/add/${cart}`),
  body: (cart) => post('/add', { cart }),
  header: (cart) => post('/add', {}, { 'x-cart': cart }),
  command: (cart) => promisify(execFile)('node', ['-e', 'fetch(process.argv[1], {method: "POST"})', `${SHOP}/add/${cart}`]),
  count: async (cart) => (await fetch(`${SHOP}/count/${cart}`)).text(),
  pay: () => post('/pay', {}, { authorization: `Bearer ${tokens.access_token}` }),
  async refresh() {
    tokens = JSON.parse(await post('/token', { grant_type: 'refresh_token', refresh_token: tokens.refresh_token }));
  },
};

/** @type {Record<string, (request: any, bus: any) => Promise<void>>} */
const shopper = {
  async execute({ userMessage, taskId, contextId }, bus) {
    /** @type {(artifactId: string, text: unknown) => void} */
    const say = (artifactId, text) => {
      const artifact = { artifactId, parts: [{ text }] };
      bus.publish(AgentEvent.artifactUpdate(TaskArtifactUpdateEvent.fromJSON({ taskId, contextId, artifact })));
    };
    bus.publish(AgentEvent.task(Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } })));
    const names = userMessage.parts[0].content.value.split(' ');
    let result;
    for (const name of names) {
      result = await steps[name]?.(names.includes('context') ? contextId : taskId);
      if (name === 'wait') {
        say('note', 'waited ');
        while (!existsSync(`${DIRECTORY}/go`)) await sleep(20);
      }
    }
    say('result', result);
    const status = { state: 'TASK_STATE_COMPLETED' };
    bus.publish(AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ taskId, contextId, status })));
  },
};

const card = AgentCard.fromJSON({
  name: 'shopper',
  description: 'Shops.',
  version: '1',
  supportedInterfaces: [{ url: `http://127.0.0.1:${PORT}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
  capabilities: { streaming: true },
  defaultInputModes: ['text/plain'],
  defaultOutputModes: ['text/plain'],
});
const requestHandler = new DefaultRequestHandler(card, new InMemoryTaskStore(), shopper);
const app = express();
app.use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }));
app.use('/rpc', jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }));
app.listen(PORT, '127.0.0.1');
