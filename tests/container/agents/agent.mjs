// @ts-check
// agent.py in Node.
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

import { AgentCard, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import express from 'express';
import nodemailer from 'nodemailer';
import pg from 'pg';

const { PORT, API_URL, DATABASE_URL, MAIL_HOST, MAIL_PORT, SHIP } = process.env;
const { model } = /** @type {any} */ (globalThis).shopSettings; // loaded through NODE_OPTIONS
/** @type {Record<string, object[]>} */
const conversations = {};

/** @type {(path: string, body: object) => Promise<any>} */
async function post(path, body) {
  const headers = { 'content-type': 'application/json' };
  const answer = await fetch(API_URL + path, { method: 'POST', headers, body: JSON.stringify(body) });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

/** @type {(messages: object[], content: string) => Promise<string>} */
async function ask(messages, content) {
  messages.push({ role: 'user', content });
  const { choices } = await post('/v1/chat/completions', { model, messages });
  messages.push(choices[0].message);
  return choices[0].message.content;
}

/** @param {string} order */
async function book(order) {
  const database = new pg.Client(DATABASE_URL);
  await database.connect();
  await database.query('INSERT INTO orders VALUES ($1)', [order]).finally(() => database.end());
  const mail = nodemailer.createTransport({ host: MAIL_HOST, port: MAIL_PORT, ignoreTLS: true });
  await mail.sendMail({ from: 'shop@shop.test', to: 'ada@shop.test', subject: order, text: 'Thank you.' });
}

/** @type {(ids: object, state: string) => object} */
const status = (ids, state) => AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ ...ids, status: { state } }));
/** @type {Record<string, (request: any, bus: any) => Promise<void>>} */
const shop = {
  async execute({ userMessage, taskId, contextId }, bus) {
    /** @type {(text: string, append: boolean) => void} */
    const say = (text, append) => {
      const artifact = { artifactId: 'answer', parts: [{ text }] };
      bus.publish(AgentEvent.artifactUpdate(TaskArtifactUpdateEvent.fromJSON({ taskId, contextId, append, artifact })));
    };
    const order = userMessage.parts[0].content.value;
    const messages = (conversations[contextId] ??= []);
    bus.publish(AgentEvent.task(Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } })));
    say(await ask(messages, `plan ${order}`), false);
    await book(order);
    await promisify(execFile)('bash', ['-c', SHIP, order]);
    say((await post('/payments', { order })).receipt, true);
    say(await ask(messages, `summary ${order}`), true);
    bus.publish(status({ taskId, contextId }, 'TASK_STATE_COMPLETED'));
  },
  async cancelTask(taskId, bus) {
    bus.publish(status({ taskId }, 'TASK_STATE_CANCELED'));
  },
};

const card = AgentCard.fromJSON({
  name: 'shop',
  description: 'Takes orders.',
  version: '1',
  supportedInterfaces: [{ url: `http://127.0.0.1:${PORT}/a2a`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
  capabilities: { streaming: true },
  defaultInputModes: ['text/plain'],
  defaultOutputModes: ['text/plain'],
});
const requestHandler = new DefaultRequestHandler(card, new InMemoryTaskStore(), shop);
const app = express();
/** @type {(request: unknown, response: any) => void} */
const about = (_, response) => response.json({ pid: process.pid, uid: process.getuid?.() });
app.get('/about', about);
app.use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }));
app.use('/a2a', jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }));
app.listen(PORT, '127.0.0.1');
