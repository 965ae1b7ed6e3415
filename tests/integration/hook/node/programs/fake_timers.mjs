import timers from '@sinonjs/fake-timers';
const clock = timers.install({ now: 0, toFake: ['Date', 'setTimeout', 'setInterval', 'setImmediate', 'Intl'] });
class Later extends Date {}
setTimeout(() => print(Date.now(), new Date(), new Later() instanceof Later, new Date().constructor === Date), 5);
clock.tick(5);
const { request } = await import('node:http');
const answer = await new Promise((resolve) => request(SHOP, { method: 'POST' }, resolve).end('order'));
print(`${await answer.toArray()}`, clock.countTimers());
clock.uninstall();
