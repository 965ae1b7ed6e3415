// Like cart_agent.py, with caches and start-up data as Node's programs have them. Each cart is a Map too.
const fs = require('node:fs');
const http = require('node:http');

const [DIRECTORY, SETTINGS] = [process.argv[2], JSON.parse(process.argv[3])];
const [TRAIT] = SETTINGS.traits;
const LOG = fs.openSync(`${DIRECTORY}/notes.log`, 'a');
const DELIVERY = 5;
const [carts, cache, tasks] = [new Map(), new Map(), new Map()];
const redis = SETTINGS.redis && new (require(`${SETTINGS.modules}/ioredis`))(SETTINGS.redis);
const database = SETTINGS.postgres && new (require(`${SETTINGS.modules}/pg`).Pool)({ connectionString: SETTINGS.postgres });
let stock;

const call = async (path, body) => (await fetch(SETTINGS.shop + path, body && { method: 'POST', body: JSON.stringify(body) })).json();
const fetchPrice = (item) => call(`/price/${item}`);

const PRICES = {
  async map(item) {
    if (!cache.has(item)) cache.set(item, await fetchPrice(item));
    return cache.get(item);
  },
  promise: (item) => cache.get(item) ?? cache.set(item, fetchPrice(item)).get(item),
  async catalog(item) {
    if (!cache.get('all')) cache.set('all', { prices: { tea: await call('/catalog', { all: true }) } });
    return cache.get('all').prices[item];
  },
  async redis(item) {
    if (!cache.has(item)) cache.set(item, Number(await redis.get(item)));
    return cache.get(item);
  },
};

async function turn(context, item, ...words) {
  const cart = carts.get(context) ?? carts.set(context, new Map()).get(context);
  if (item === 'checkout') {
    const total = (cart.get('tea') ?? 0) + DELIVERY;
    await call('/pay', { total });
    return `paid ${total}`;
  }
  if (item === 'hello') return item;
  if (item === 'stock') return String(stock);
  if (words.includes('again') || !cart.has(item)) cart.set(item, (cart.get(item) ?? 0) + (await (PRICES[TRAIT] ?? fetchPrice)(item)));
  if (words.includes('take')) {
    stock -= 1;
    await (redis ? redis.decr('stock') : database.query('UPDATE goods SET stock = stock - 1'));
  }
  return `${item} costs ${cart.get(item)}`;
}

function keepCartsInFile() {
  const [saved, go] = [`${DIRECTORY}/carts.json`, `${DIRECTORY}/go`];
  for (const [context, cart] of fs.existsSync(saved) ? JSON.parse(fs.readFileSync(saved, 'utf8')) : []) carts.set(context, new Map(cart));
  setInterval(() => {
    if (!fs.existsSync(go)) return;
    fs.unlinkSync(go);
    fs.writeFileSync(saved, JSON.stringify([...carts].map(([context, cart]) => [context, [...cart]])));
    fs.writeSync(LOG, `${JSON.stringify({ what: 'saved', pid: process.pid })}\n`);
  }, 10);
}

async function answer({ method, params: { id, message } }) {
  if (method !== 'SendMessage') return tasks.has(id) ? { result: tasks.get(id) } : { error: { code: -32001, message: 'no such task' } };
  const text = await turn(message.contextId, ...message.parts[0].text.split(' '));
  const status = { state: 'TASK_STATE_COMPLETED', message: { messageId: 'answer', role: 'ROLE_AGENT', parts: [{ text }] } };
  const task = { id: `t${process.hrtime.bigint()}`, contextId: message.contextId, status };
  tasks.set(task.id, task);
  return { result: { task } };
}

async function serve(request, response) {
  const supportedInterfaces = [{ url: `http://${request.headers.host}/rpc`, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }];
  const modes = { defaultInputModes: ['text/plain'], defaultOutputModes: ['text/plain'] };
  const card = { name: 'cart', description: '', version: '1', capabilities: {}, skills: [], supportedInterfaces, ...modes };
  const asked = request.method === 'POST' && (await require('node:stream/consumers').json(request));
  const value = asked ? { jsonrpc: '2.0', id: asked.id, ...(await answer(asked)) } : card;
  response.setHeader('Content-Type', 'application/json').end(JSON.stringify(value));
}

(async () => {
  if (TRAIT === 'saves') keepCartsInFile();
  if (TRAIT === 'stock in redis') stock = Number(await redis.get('stock'));
  if (TRAIT === 'stock in sql') stock = (await database.query('SELECT stock FROM public."goods"')).rows[0].stock;
  fs.writeSync(LOG, `${JSON.stringify({ what: 'start', pid: process.pid })}\n`);
  http.createServer(serve).listen(0, '127.0.0.1');
})();
