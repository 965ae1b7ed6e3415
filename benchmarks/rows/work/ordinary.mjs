// An application's ordinary work: `node ordinary.mjs PORT`. ordinary.py is its twin, and describes both.
import { randomUUID } from 'node:crypto';
import { setImmediate as turn } from 'node:timers/promises';
import { AgentCard, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import express from 'express';
import Redis from 'ioredis';
import Database from 'libsql';

const port = Number(process.argv[2]);
const redis = new Redis(process.env.REDIS_URL);
const database = new Database(process.env.DATABASE);

const WORK = {
  empty: ({ count }) => count,
  async redis_writes({ count }) {
    let done = 0;
    for (let number = 0; number < count; number++) done += (await redis.set(`key:${number}`, 'value')) === 'OK';
    return done;
  },
  sqlite_writes({ count }) {
    const insert = database.prepare('INSERT INTO notes (text) VALUES (?)');
    const select = database.prepare('SELECT text FROM notes WHERE id = ?');
    let found = 0;
    for (let number = 0; number < count; number++) found += select.all(insert.run(`note ${number}`).lastInsertRowid).length;
    return found;
  },
  async stream({ count, stamps, saves }, publish) {
    for (let number = 0; number < count; number++) {
      const metadata = stamps ? { at: new Date().toISOString() } : undefined;
      publish({ artifactId: `part-${Math.floor(number / 50)}`, parts: [{ text: 'word ' }], metadata });
      if (saves && number % 10 === 0) await redis.set('progress', number);
      await turn();
    }
    return count;
  },
  uuids: ({ count }) => new Set(Array.from({ length: count }, () => randomUUID())).size,
  clock_readings: ({ count }) => Array.from({ length: count }, () => new Date().toISOString()).length,
  async tasks({ count }) {
    const one = async () => await 1;
    return (await Promise.all(Array.from({ length: count }, one))).length;
  },
  file_in: ({ count }) => count,
  file_out({ count }, publish) {
    const pattern = Uint8Array.from({ length: 250 }, (_, at) => at);
    publish({ artifactId: 'file', parts: [{ raw: Buffer.alloc(count, pattern).toString('base64') }] });
    return count;
  },
};

const executor = {
  async execute({ userMessage, taskId, contextId }, bus) {
    const order = JSON.parse(userMessage.parts[0].content.value);
    bus.publish(AgentEvent.task(Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } })));
    const result = await WORK[order.work.split(':')[1]](order.arguments, (artifact) => {
      bus.publish(AgentEvent.artifactUpdate(TaskArtifactUpdateEvent.fromJSON({ taskId, contextId, artifact })));
    });
    const message = { messageId: randomUUID(), role: 'ROLE_AGENT', parts: [{ text: JSON.stringify(result) }] };
    const status = { state: 'TASK_STATE_COMPLETED', message };
    bus.publish(AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ taskId, contextId, status })));
  },
  async cancelTask() {},
};

async function report(request, response) {
  const [{ newest }] = database.prepare('SELECT max(id) AS newest FROM notes').all();
  response.json([newest, await (await fetch(process.env.SHOP_URL)).text()]);
}

const card = AgentCard.fromJSON({
  name: 'worker',
  description: 'Does the work of a benchmark.',
  version: '1',
  supportedInterfaces: [{ url: `http://127.0.0.1:${port}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
  capabilities: { streaming: true },
  defaultInputModes: ['text/plain'],
  defaultOutputModes: ['text/plain'],
});
const requestHandler = new DefaultRequestHandler(card, new InMemoryTaskStore(), executor);
express()
  .get('/report', report)
  .use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }))
  .use('/rpc', express.json({ limit: '1gb' }), jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }))
  .listen(port, '127.0.0.1');
