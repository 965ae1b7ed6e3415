const list = [new Date().toISOString().length, crypto.randomUUID().length, Object.isFrozen(Error)];
await new Promise((resolve) => setTimeout(resolve, 1));
const { request } = await import('node:http');
const answer = await new Promise((resolve) => request(SHOP, { method: 'POST' }, resolve).end('order'));
print(list.shift(), list, `${await answer.toArray()}`);
