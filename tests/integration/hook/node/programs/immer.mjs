import { produce } from 'immer';
const list = [1, 2, 3];
(list.shift(), list.push(4));
const traps = [];
const watched = new Proxy([1], new Proxy({}, { get: (_, name) => void traps.push(name) }));
(watched.shift(), watched.push(watched), watched.shift());
print(
  produce({ list }, (draft) => void draft.list.push(draft.list.shift())),
  Reflect.ownKeys(list),
  traps,
);
