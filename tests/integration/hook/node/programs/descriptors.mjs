import { promisify } from 'node:util';
const modules = 'child_process crypto events fs fs/promises http https module net timers timers/promises tls';
const owners = await Promise.all(modules.split(' ').map(async (name) => (await import(name)).default));
const { Socket, Server } = await import('node:net');
owners.push(globalThis, Date, Date.prototype, Array.prototype, Intl.DateTimeFormat.prototype, Socket.prototype);
const shape = ({ value, get, set, ...rest }) => [
  rest,
  !get,
  !set,
  typeof value === 'function' && [value.name, value.length, Reflect.ownKeys(value).map(String)],
];
const shapes = (owner) =>
  Reflect.ownKeys(owner).map((key) => [String(key), shape(Object.getOwnPropertyDescriptor(owner, key))]);
const format = new Intl.DateTimeFormat();
print(
  owners.map(shapes),
  setTimeout === owners[9].setTimeout,
  format.format === format.format,
  Object.keys(new Server()),
);
print(
  await promisify(setTimeout)(1, 'slept'),
  Object.keys(process.env).filter((name) => /^(http|no)s?_proxy|_CA|CERT/i.test(name)),
);
