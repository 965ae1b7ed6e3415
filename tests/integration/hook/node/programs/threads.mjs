import { once } from 'node:events';
import vm from 'node:vm';
import { Worker } from 'node:worker_threads';
const code = `fetch('${SHOP}').then(({ status }) => require('worker_threads').parentPort.postMessage([status, process.env.HTTP_PROXY]))`;
print(await once(new Worker(code, { eval: true }), 'message'));
const other = vm.runInNewContext('({ list: [1, 2], date: new Date(0) })');
print([].shift.call(other.list), Date.prototype.toISOString.call(other.date), [].shift.call({ length: 1, 0: 'a' }));
