import children from 'node:child_process';
import fs from 'node:fs';
import net from 'node:net';
for (const call of [
  () => children.spawn(),
  () => children.spawnSync('true', 'x'),
  () => children.execSync('true', [], 1),
  () => children.execFileSync('true', null, 7),
  () => net.connect(1 << 20),
  () => fs.mkdtempSync(),
  () => fs.open(1),
  () => setTimeout('code'),
  () => [].shift.call(null),
  () => Object.freeze([1]).shift(),
  () => crypto.randomUUID.call(1),
  () => Date.prototype.toISOString.call({}),
  () => new Date.now(),
])
  try {
    (call(), print('passed'));
  } catch (error) {
    print(error.name, error.code);
  }
print(await fetch().catch((error) => error.message));
