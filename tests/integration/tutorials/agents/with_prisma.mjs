// @ts-check
// Prisma: a nested write with generated ids and times, and an interactive transaction around the payment.
import { AgentCard, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import { PrismaPg } from '@prisma/adapter-pg';
import express from 'express';

import { PrismaClient } from './generated/client.mts';

const port = process.argv.at(-1);
const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });
/** @type {Record<string, object[]>} */
const histories = {};

/** @type {(path: string, body: object) => Promise<any>} */
async function post(path, body) {
  const headers = { 'content-type': 'application/json' };
  const response = await fetch(process.env.API_URL + path, { method: 'POST', headers, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** @type {(messages: object[], content: string) => Promise<string>} */
async function ask(messages, content) {
  messages.push({ role: 'user', content });
  const { choices } = await post('/v1/chat/completions', { model: 'm', messages });
  messages.push(choices[0].message);
  return choices[0].message.content;
}

/** @type {(words: string[], history: object[]) => Promise<string>} */
async function answer([customer, item], history) {
  const before = await prisma.order.findUnique({ where: { customer_item: { customer, item: 'tea' } } });
  const text = await ask(history, `${item} after ${before?.receipt}?`);
  const { id } = await prisma.order.create({ data: { customer, item, notes: { create: { customer, text } } } });
  const paid = await prisma.$transaction(async (/** @type {any} */ tx) => {
    const order = await tx.order.findUniqueOrThrow({ where: { id } });
    const { receipt } = await post('/payments', { customer, amount: order.item.length, order: id });
    return tx.order.update({ where: { id }, data: { receipt } });
  });
  return await ask(history, paid.receipt);
}

const executor = {
  /** @type {(request: any, bus: any) => Promise<void>} */
  async execute({ userMessage, taskId, contextId }, bus) {
    bus.publish(AgentEvent.task(Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } })));
    const text = await answer(userMessage.parts[0].content.value.split(' '), (histories[contextId] ??= []));
    const [artifact, status] = [{ artifactId: 'answer', parts: [{ text }] }, { state: 'TASK_STATE_COMPLETED' }];
    bus.publish(AgentEvent.artifactUpdate(TaskArtifactUpdateEvent.fromJSON({ taskId, contextId, artifact })));
    bus.publish(AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ taskId, contextId, status })));
  },
  async cancelTask() {},
};

const card = AgentCard.fromJSON({
  name: 'shop',
  description: 'Takes orders.',
  version: '1',
  supportedInterfaces: [{ url: `http://127.0.0.1:${port}/a2a`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
  capabilities: { streaming: true },
  defaultInputModes: ['text/plain'],
  defaultOutputModes: ['text/plain'],
});
const requestHandler = new DefaultRequestHandler(card, new InMemoryTaskStore(), executor);
const app = express();
app.get('/pid', (/** @type {unknown} */ _, /** @type {any} */ response) => response.json(process.pid));
app.use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }));
app.use('/a2a', jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }));
app.listen(port, '127.0.0.1');
