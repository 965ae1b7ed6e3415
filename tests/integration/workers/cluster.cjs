// @ts-check
// Like app.py, under Node's cluster: cluster.cjs WORKERS. It stores no tasks.
const cluster = /** @type {any} */ (require('node:cluster'));
const fs = require('node:fs');
const { promisify } = require('node:util');

const LOG = fs.openSync(String(process.env.NOTES), 'a');
/** @type {(what: string, value?: unknown) => number} */
const note = (what, value) => fs.writeSync(LOG, `${JSON.stringify({ what, value, pid: process.pid })}\n`);
/** @type {Record<string, string[]>} */
const conversations = {};

/**
 * @param {import('node:http').IncomingMessage} request
 * @param {import('node:http').ServerResponse} response
 */
async function serve(request, response) {
  response.setHeader('Content-Type', 'application/json');
  if (request.method === 'GET') {
    note('card');
    return response.end(JSON.stringify({
      name: 'workers', description: '', version: '1', capabilities: { streaming: true }, skills: [],
      supportedInterfaces: [{ url: `http://127.0.0.1:${process.env.PORT}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
      defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'],
    }));
  }
  const { id, method, params } = /** @type {any} */ (await require('node:stream/consumers').json(request));
  if (method !== 'SendStreamingMessage') {
    return response.end(JSON.stringify({ jsonrpc: '2.0', id, error: { code: -32001, message: 'unknown' } }));
  }
  response.setHeader('Content-Type', 'text/event-stream');
  /** @param {object} result */
  const send = (result) => new Promise((sent) => response.write(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result })}\n\n`, sent));
  const ids = { taskId: String(Math.random()), contextId: params.message.contextId };
  const [{ text }] = params.message.parts;
  const turns = (conversations[ids.contextId] ??= []);
  turns.push(text);
  note('turn', turns);
  await send({ task: { id: ids.taskId, contextId: ids.contextId, status: { state: 'TASK_STATE_WORKING' } } });
  if (text.startsWith('$')) await promisify(require('node:child_process').exec)(text.slice(1), { cwd: process.env.WORK });
  if (text.startsWith('http')) await (await fetch(text, { method: 'POST', body: '{"model": "m", "messages": []}' })).text();
  await send({ artifactUpdate: { ...ids, artifact: { artifactId: 'a', parts: [{ text: turns.join(' ') }] } } });
  await send({ statusUpdate: { ...ids, status: { state: 'TASK_STATE_COMPLETED' } } });
  return response.end();
}

if (cluster.isPrimary) {
  for (let count = 0; count < Number(process.argv[2]); count++) cluster.fork();
  cluster.on('exit', () => cluster.fork());
} else {
  require('node:http').createServer(serve).listen(Number(process.env.PORT), '127.0.0.1', () => note('start', process.ppid));
}
