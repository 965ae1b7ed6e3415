// Like agent.py, with the words that concern the hook, and the stores `memory`, `file`, `log` and `journal`.
// With `unary` it is like a server without an SDK, whose streams do not work.
const crypto = require('node:crypto');
const fs = require('node:fs');
const http = require('node:http');
const net = require('node:net');

const [DIRECTORY, STORE = 'memory'] = process.argv.slice(2);
const LOG = fs.openSync(`${DIRECTORY}/notes.log`, 'a');
const IS_RESTARTED = fs.fstatSync(LOG).size > 0;
const note = (what, details) => fs.writeSync(LOG, `${JSON.stringify({ what, pid: process.pid, ...details })}\n`);
const [histories, tasks, asking] = [{}, {}, {}];
const [QUESTION, EVENTS] = [`${DIRECTORY}/question`, `${DIRECTORY}/events`];

function isAsking(context) {
  if (STORE === 'journal') return fs.existsSync(EVENTS) && fs.readFileSync(EVENTS, 'utf8').endsWith('true\n');
  return STORE === 'file' ? fs.existsSync(QUESTION) : asking[context];
}

function setAsking(context, value) {
  asking[context] = value;
  if (STORE === 'file') value ? fs.writeFileSync(QUESTION, '') : fs.unlinkSync(QUESTION);
  else if (STORE !== 'memory') fs.appendFileSync(EVENTS, `${value}\n`);
}

const STAMP = "() => `${new Date().toISOString()} ${globalThis.crypto.randomUUID()}`";
const stamp = require('node:vm').runInThisContext(STAMP, { filename: `${DIRECTORY}/node_modules/library/index.js` });

async function act(word, history) {
  const [verb, argument] = word.split(':');
  if (verb === 'stamped') history[history.length - 1] += ` ${stamp()}`;
  if (verb === 'http') await (await fetch(word, { method: 'POST', body: JSON.stringify({ model: 'm', messages: history }) })).text();
  if (verb === 'hold' && !IS_RESTARTED) await new Promise(() => note('hold'));
  if (verb === 'write' || (verb === 'rewrite' && IS_RESTARTED)) await fs.promises.appendFile(`${DIRECTORY}/${argument}`, 'line\n');
  if (verb === 'import') new (require(`node:${argument}`).DatabaseSync)(':memory:').exec("ATTACH '' AS other");
  if (verb === 'mail' || (verb === 'remail' && IS_RESTARTED)) {
    await new Promise((resolve, reject) => net.connect(argument, '127.0.0.1').on('data', resolve).on('error', reject).write('mail\n'));
  }
}

const cache = {};

async function download(url) {
  const response = await fetch(url);
  if (!response.ok) throw new Error(response.statusText);
  return response.text();
}

async function produce(word, history) {
  const [, verb, argument] = /([^:]*):?(.*)/.exec(word);
  if (verb === 'cached') return ` ${(cache[argument] ??= await download(argument))}`;
  if (verb === 'login') {
    if (performance.now() > (cache.expiry ?? 0)) [cache.token, cache.expiry] = [await download(argument), performance.now() + 5000];
    return ` ${cache.token}`;
  }
  if (verb === 'nap') await new Promise((resolve) => setTimeout(resolve, argument * 1000));
  if (verb === 'load') await import(`${DIRECTORY}/${argument}`);
  if (verb === 'require') require(`${DIRECTORY}/${argument}`);
  if (verb === 'warm' && !cache.version) {
    fs.mkdirSync(`${DIRECTORY}/made/${process.pid}`, { recursive: true });
    cache.version = require('node:child_process').execSync('git --version');
  }
  if (verb === 'token') {
    history[history.length - 1] += `=${crypto.randomBytes(16).toString('hex')}`;
    await (await fetch(argument, { method: 'POST', body: history.at(-1) })).text();
  }
  if (verb === 'seal') {
    const nonce = crypto.randomBytes(12);
    const sealed = crypto.createCipheriv('aes-128-gcm', Buffer.alloc(16), nonce).update(`${process.pid}`, 'utf8', 'hex');
    fs.appendFileSync(`${DIRECTORY}/sealed`, `${nonce.toString('hex')} ${sealed}\n`);
    await (await fetch(`${argument}?nonce=${nonce.toString('hex')}`)).text();
  }
  return '';
}

const server = http.createServer(async (request, response) => {
  const url = `http://127.0.0.1:${server.address().port}/rpc`;
  response.setHeader('Content-Type', 'application/json');
  if (request.method === 'GET') {
    return response.end(JSON.stringify({
      name: 'talker', description: '', version: '1', capabilities: { streaming: true }, skills: [],
      supportedInterfaces: [{ url, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
      defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'],
    }));
  }
  const { id, method, params: { message, id: asked } } = await require('node:stream/consumers').json(request);
  const named = message ? message.taskId : asked;
  if (!message || (named && !tasks[named])) {
    const answer = tasks[named] ? { result: tasks[named] } : { error: { code: STORE === 'unary' ? -32603 : -32001, message: 'no such task' } };
    return response.end(JSON.stringify({ jsonrpc: '2.0', id, ...answer }));
  }
  const isUnary = method === 'SendMessage';
  if (STORE === 'unary' && !isUnary) return response.writeHead(500).end();
  if (!isUnary) response.setHeader('Content-Type', 'text/event-stream');
  const send = (result) => isUnary || response.write(`data: ${JSON.stringify({ jsonrpc: '2.0', id, result })}\n\n`);
  const [words, { contextId }, taskId] = [message.parts[0].text.split('\n').at(-1).split(' '), message, named ?? `t${process.hrtime.bigint()}`];
  note('message', { text: words.join(' '), context: contextId });
  (histories[contextId] ??= []).push(words[0]);
  let [text, state] = [histories[contextId].map((each) => each.split(' ')[0]).join(' '), 'COMPLETED'];
  send({ task: (tasks[taskId] = { id: taskId, contextId, status: { state: 'TASK_STATE_WORKING' } }) });
  try {
    if (isAsking(contextId)) {
      setAsking(contextId, false);
      text += words[0] === 'no' ? ' (kept)' : ' (paid)';
      note(words[0] === 'no' ? 'kept' : 'paid');
    } else if (words.includes('ask')) {
      setAsking(contextId, true);
      state = 'INPUT_REQUIRED';
    }
    for (const word of words) {
      await act(word, histories[contextId]);
      text += await produce(word, histories[contextId]);
    }
  } catch (error) {
    [text, state] = [error.message, 'FAILED'];
  }
  const said = { messageId: `m${process.hrtime.bigint()}`, role: 'ROLE_AGENT', parts: [{ text }] };
  send({ statusUpdate: { taskId, contextId, status: (tasks[taskId].status = { state: `TASK_STATE_${state}`, message: said }) } });
  return response.end(isUnary ? JSON.stringify({ jsonrpc: '2.0', id, result: { task: tasks[taskId] } }) : undefined);
});
note('start');
server.listen(0, '127.0.0.1');
