// Like agent.py: runs each message as the body of an async function.
const fs = require('node:fs');
const http = require('node:http');

const DIRECTORY = process.argv[2];
const LOG = fs.openSync(`${DIRECTORY}/notes.log`, 'a');
const IS_RESTARTED = fs.fstatSync(LOG).size > 0;
const canceled = new Set();
const note = (what, value) => fs.writeSync(LOG, `${JSON.stringify({ what, value, pid: process.pid })}\n`);
const hold = () => new Promise((resolve) => note('hold') && IS_RESTARTED && resolve());

const server = http.createServer(async (request, response) => {
  const url = `http://127.0.0.1:${server.address().port}/rpc`;
  response.setHeader('Content-Type', 'application/json');
  if (request.method === 'GET') {
    return response.end(JSON.stringify({
      name: 'local', description: '', version: '1', capabilities: { streaming: true }, skills: [],
      supportedInterfaces: [{ url, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
      defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'],
    }));
  }
  const { id, method, params } = await require('node:stream/consumers').json(request);
  if (method === 'CancelTask' && process.argv.includes('--cancels')) canceled.add(params.id);
  if (canceled.has(params?.id)) {
    const result = { id: params.id, contextId: 'c', status: { state: 'TASK_STATE_CANCELED' } };
    return response.end(JSON.stringify({ jsonrpc: '2.0', id, result }));
  }
  if (method !== 'SendStreamingMessage') {
    return response.end(JSON.stringify({ jsonrpc: '2.0', id, error: { code: -32001, message: 'unknown' } }));
  }
  response.setHeader('Content-Type', 'text/event-stream');
  const send = (result) => new Promise((sent) => response.write(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result })}\n\n`, sent));
  const ids = { taskId: String(Math.random()), contextId: String(Math.random()) };
  await send({ task: { id: ids.taskId, contextId: ids.contextId, status: { state: 'TASK_STATE_WORKING' } } });
  const text = await eval(`(async () => {${params.message.parts[0].text}\n})()`).then((result) => JSON.stringify(result) ?? 'None', (error) => error.stack);
  await send({ artifactUpdate: { ...ids, artifact: { artifactId: 'a', parts: [{ text }] } } });
  await send({ statusUpdate: { ...ids, status: { state: 'TASK_STATE_COMPLETED' } } });
  return response.end();
});
note('start');
server.listen(0, '127.0.0.1');
