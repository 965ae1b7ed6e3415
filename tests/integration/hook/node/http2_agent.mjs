// An agent whose message names a use of HTTP/2, and whose artifact is the outcome: `http2_agent.mjs PORT URL CLOSED`.
import { once } from 'node:events';
import { createServer } from 'node:http';
import { connect } from 'node:http2';
import { json, text } from 'node:stream/consumers';

const [port, url, closed] = process.argv.slice(2);
const shared = connect(url); // it is older than any task
const post = (path, more, session = shared) => session.request({ ':method': 'POST', ':path': path, ...more });

async function answerOf(stream) {
  const [[head], body] = await Promise.all([once(stream, 'response'), text(stream)]);
  return [head[':status'], head['x-seen'], head['set-cookie'], body.length, body.slice(0, 9)];
}

async function talk(stream) {
  stream.write('first');
  const [first] = await once(stream, 'data');
  let trailers;
  await once(stream.once('trailers', (found) => (trailers = found)).end('last'), 'close');
  return [`${first}`, trailers?.['grpc-status'], stream.rstCode];
}

const USES = {
  get: () => answerOf(shared.request({ ':path': '/echo?a=1' })),
  parallel: () => Promise.all(['a', 'b', 'c'].map((each) => answerOf(post('/echo', { 'x-own': each }).end(each)))),
  large: () => answerOf(post('/echo').end('x'.repeat(1 << 20))),
  empty: () => answerOf(post('/empty').end()),
  reset: () => answerOf(post('/reset').end()).catch(() => 'failed'),
  cut: () => answerOf(post('/cut').end()).catch(() => 'failed'),
  draining: () => answerOf(post('/draining', {}, connect(url)).end('body')),
  async closing() {
    const [session] = await once(connect(url), 'connect');
    const stream = post('/echo', {}, session).end('body');
    return (await Promise.all([answerOf(stream.once('response', () => session.close())), once(session, 'close')]))[0];
  },
  refused: () => once(connect(closed), 'connect').catch((error) => error.code),
  grpc: () => talk(post('/grpc', { 'content-type': 'application/grpc', te: 'trailers' })),
  lines: () => talk(post('/echo', { 'content-type': 'application/jsonl' })),
  open: () => talk(post('/echo')),
};

createServer(async (request, response) => {
  if (request.method === 'GET') {
    const supportedInterfaces = [{ url: `http://127.0.0.1:${port}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }];
    const card = { name: 'caller', description: 'Calls.', version: '1', supportedInterfaces, capabilities: { streaming: true } };
    return response.setHeader('content-type', 'application/json').end(JSON.stringify(card));
  }
  const { id, params } = await json(request);
  const name = params?.message?.parts[0].text;
  if (!name) return response.end(JSON.stringify({ jsonrpc: '2.0', id, error: { code: -32001, message: 'no task' } }));
  const artifacts = [{ artifactId: 'outcome', parts: [{ text: JSON.stringify(await USES[name]()) }] }];
  const task = { id: name, contextId: params.message.contextId ?? name, status: { state: 'TASK_STATE_COMPLETED' }, artifacts };
  response.setHeader('content-type', 'text/event-stream');
  return response.end(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result: { task } })}\n\n`);
}).listen(Number(port), '127.0.0.1');
