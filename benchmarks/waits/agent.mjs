// The measured agent in Node: `node agent.mjs PORT`. agent.py is its twin, and describes both.
import { randomUUID } from 'node:crypto';
import { setImmediate as turn, setTimeout as sleep } from 'node:timers/promises';
import { AgentCard, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } from '@a2a-js/sdk/server';
import { UserBuilder, agentCardHandler, jsonRpcHandler } from '@a2a-js/sdk/server/express';
import express from 'express';
import OpenAI from 'openai';

const port = Number(process.argv[2]);
const client = new OpenAI({ maxRetries: 0 });
const pause = (seconds) => new Promise((resolve) => setTimeout(resolve, seconds * 1000));

async function create(input, background) {
  for (;;) {
    try {
      return await client.responses.create({ model: 'gpt-4o', input, background });
    } catch (error) {
      if (!(error instanceof OpenAI.RateLimitError)) throw error;
      await pause(Number(error.headers.get('retry-after')));
    }
  }
}

const WORK = {
  async task({ plan, poll_s }, say) {
    for (const [kind, label, seconds] of plan) {
      if (kind === 'sleep') {
        await sleep(seconds * 1000);
      } else {
        for (let response = await create(label, kind === 'job'); response.status !== 'completed'; ) {
          await pause(poll_s);
          response = await client.responses.retrieve(response.id);
        }
      }
      say(label);
    }
    return null;
  },
  async repeat({ what, count }) {
    const began = process.uptime();
    if (what === 'wall') for (let i = 0; i < count; i++) Date.now();
    else if (what === 'monotonic') for (let i = 0; i < count; i++) performance.now();
    else if (what === 'loop') for (let i = 0; i < count; i++) await turn();
    // A timer takes at least a millisecond, so a hundred loops share the count.
    else await Promise.all(Array.from({ length: 100 }, () => zeroSleeps(count / 100)));
    const took = process.uptime() - began;
    await create('done', false);
    return took / count;
  },
};

async function zeroSleeps(count) {
  for (let i = 0; i < count; i++) await pause(0);
}

const executor = {
  async execute({ userMessage, taskId, contextId }, bus) {
    const order = JSON.parse(userMessage.parts[0].content.value);
    bus.publish(AgentEvent.task(Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } })));
    const result = await WORK[order.work.split(':')[1]](order.arguments, (text) => {
      const artifact = { artifactId: text, parts: [{ text }] };
      bus.publish(AgentEvent.artifactUpdate(TaskArtifactUpdateEvent.fromJSON({ taskId, contextId, artifact })));
    });
    const message = { messageId: randomUUID(), role: 'ROLE_AGENT', parts: [{ text: JSON.stringify(result) }] };
    const status = { state: 'TASK_STATE_COMPLETED', message };
    bus.publish(AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ taskId, contextId, status })));
  },
  async cancelTask() {},
};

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
  .use('/.well-known/agent-card.json', agentCardHandler({ agentCardProvider: requestHandler }))
  .use('/rpc', jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }))
  .listen(port, '127.0.0.1');
