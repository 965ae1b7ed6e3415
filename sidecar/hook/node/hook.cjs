// The hook inside a Node agent, loaded by --require. It needs Node 18 and uses only built-in modules.
// `docs/internals/hook.md` describes its layers.
//
// All its files are loaded here, before the program can mock `fs` or install a compiler for `require`.
// This file has no syntax that an older Node would refuse.
'use strict';

const INSTALLED = Symbol.for('dhp-sidecar.hook');

/** Keeps the library that restores the hook's variables from tools. A sandbox may be unable to load it. */
function endInjection() {
  const others = (process.env.LD_PRELOAD || '').split(':').filter((each) => !each.endsWith('/dhp-inject.so'));
  if (others.length === 0) delete process.env.LD_PRELOAD;
  else if (process.env.LD_PRELOAD) process.env.LD_PRELOAD = others.join(':');
}

function install() {
  const { adapt } = require('./core/patching.cjs');
  const runs = require('./core/runs.cjs');
  // A part's name is journalled if it does not fit. A name without a folder is that of a file in `core`.
  const fileOf = (name) => (name.includes('/') ? `./${name}.cjs` : `./core/${name}.cjs`);
  const load = (names) => names.map((name) => [name, adapt(name, () => require(fileOf(name)))]);
  const installAll = (parts) => {
    for (const [name, part] of parts) if (part) adapt(name, part.install);
    require('node:module').syncBuiltinESMExports();
  };

  const isTool = process.env.DHP_HOOK_COMMAND || process.env.DHP_HOOK_RUN;
  const always = load([
    'variables',
    'libraries/http_server',
    'libraries/net',
    'libraries/http_clients',
    ...(process.env.DHP_HOOK_COMMAND && !process.env.DHP_PROXY_OFFLINE ? [] : ['libraries/http2']),
    'background',
    'libraries/child_process',
    'libraries/mcp',
    'libraries/crypto',
    'libraries/ciphers',
    'libraries/uuid',
    'libraries/math',
    'libraries/date',
  ]);
  // A tool works for one run, which has reported the tool's start. It needs these only if it is sent messages.
  const forAgents = load([
    'libraries/array',
    'libraries/bson',
    'libraries/cuid2',
    'libraries/nanoid',
    'libraries/fs',
    'presence',
    ...(process.env.DHP_HOOK_COMMAND ? [] : ['libraries/sqlite']),
  ]);
  // A command is observed from outside, and is replayed whole.
  const steps = [
    'libraries/nodemailer',
    'libraries/pg',
    'libraries/prisma',
    'libraries/ioredis',
    'libraries/node_redis',
    'libraries/timers',
    'libraries/performance',
  ];
  const forSteps = load(process.env.DHP_HOOK_COMMAND ? [] : steps);
  installAll([...always, ...(isTool ? [] : forAgents), ...forSteps]);
  runs.beforeFirstMessage(() => {
    endInjection();
    if (isTool) installAll(forAgents);
  });
}

/** Tells the sidecar without the hook's other files, which Node's permission model may not let it read. */
function reportFailure(error) {
  const text = `the calls of a Node program are not protected, because the hook cannot be loaded: ${error.code || error}`;
  const { hostname, port, username, password } = new URL(process.env.DHP_PROXY);
  const secret = Buffer.from(`${username}:${password}`).toString('base64');
  const trace = String(error.stack).match(/(?<=^ +at ).*/gm)?.join(' < ') ?? 'none';
  const head = `GET /.dhp/note?${new URLSearchParams({ text, trace })} HTTP/1.0\r\nHost: ${hostname}:${port}`;
  const socket = require('node:net').connect(port, hostname);
  socket.on('error', () => {}).resume();
  socket.write(`${head}\r\nProxy-Authorization: Basic ${secret}\r\n\r\n`);
}

if (
  /^http:\/\/\S+:\d+$/.test(process.env.DHP_PROXY) &&
  !process[INSTALLED] &&
  parseInt(process.versions.node, 10) >= 18
) {
  Object.defineProperty(process, INSTALLED, { value: true });
  try {
    install();
  } catch (error) {
    reportFailure(error);
  }
}
