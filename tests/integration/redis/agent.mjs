// The Node twin of agent.py, on the a2a-js SDK, with rate-limiter-flexible, Redlock, node-redis and BullMQ.
import { openSync, readFileSync, writeSync } from 'node:fs';
import { AgentCard, Task, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import { Queue, QueueEvents } from 'bullmq';
import express from 'express';
import Redis from 'ioredis';
import { RateLimiterRedis } from 'rate-limiter-flexible';
import { createClient } from 'redis';
import Redlock from 'redlock';

const [directory, url, shopUrl, way] = process.argv.slice(2);
const log = `${directory}/notes.log`;
const notes = openSync(log, 'a');
const note = (what, value) => writeSync(notes, `${JSON.stringify({ what, value, pid: process.pid })}\n`);
note('start');
const held = new Set(readFileSync(log, 'utf8').trim().split('\n').map((each) => JSON.parse(each).value));

const [io, client, turns] = [new Redis(url), await createClient({ url }).connect(), {}];
const limiter = new RateLimiterRedis({ storeClient: io, keyPrefix: 'rate', points: 1000, duration: 60 });
const connection = { host: '127.0.0.1', port: Number(new URL(url).port) };
const [queue, events] = [new Queue('jobs', { connection }), new QueueEvents('jobs', { connection })];
await events.waitUntilReady();

async function step(text, number) {
  if (!text.endsWith(` ${number}`) || held.has(text)) return;
  note('hold', text);
  await new Promise(() => {});
}

const pay = (text) => fetch(`${shopUrl}/pay/${text.replace(' ', '')}`, { method: 'POST' });

async function shop(name, text) {
  const lock = await new Redlock([io], { retryCount: 0 }).acquire([`busy:${name}`], 600000);
  await step(text, 1);
  const flag = await client.get('flag');
  await step(text, 2);
  await client.rPush(`history:${name}`, text);
  await step(text, 3);
  await pay(text);
  await client.setEx(`cache:${name}`, 600, text);
  await step(text, 4);
  const length = await client.lLen(`history:${name}`);
  await lock.release();
  await step(text, 5);
  return `${flag} [${turns[name]}, ${length}]`;
}

async function job(name, text) {
  await step(text, 1);
  const pending = await queue.add('count', { key: `counted:${name}` });
  await step(text, 2);
  const count = await pending.waitUntilFinished(events);
  await step(text, 3);
  await pay(text);
  await step(text, 4);
  return `${turns[name]} ${count}`;
}

const executor = {
  async execute({ userMessage, taskId, contextId }, bus) {
    bus.publish(AgentEvent.task(Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } })));
    const text = userMessage.parts[0].content.value;
    const [name] = text.split(' ');
    for (const key of ['flag', `pending:${taskId}`]) await client.get(key); // a re-run has another id
    turns[name] = (turns[name] ?? 0) + 1;
    const parts = [{ text: await (way === 'job' ? job : shop)(name, text) }];
    const status = { state: 'TASK_STATE_COMPLETED', message: { messageId: taskId, role: 'ROLE_AGENT', parts } };
    bus.publish(AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ taskId, contextId, status })));
  },
  async cancelTask() {},
};

const card = AgentCard.fromJSON({
  name: 'shopper',
  version: '1',
  supportedInterfaces: [{ url: 'http://127.0.0.1/rpc', protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
  capabilities: { streaming: way !== 'polled' },
});
const requestHandler = new DefaultRequestHandler(card, new InMemoryTaskStore(), executor);
express()
  .use((request, response, next) => limiter.consume(request.ip).then(() => next(), () => response.sendStatus(429)))
  .use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }))
  .use('/rpc', jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }))
  .listen(Number(process.env.PORT ?? 0), '127.0.0.1');
