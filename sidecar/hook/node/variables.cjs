// Shows the program the user's proxy and CA variables, and gives its children the sidecar's, which curl and git need.
'use strict';

const { guarded, hiddenIn } = require('./patching.cjs');
const proxy = require('./proxy.cjs');

const PROXY = /^https?_proxy$/i;
const EXEMPT = /^no_proxy$/i;
const CAS = /CA_?(BUNDLE|CERTS|INFO)$|^SSL_CERT_/;

/** By name: the sidecar's value, the user's in the parent process, and the user's when the sidecar started. */
const hidden = Object.entries(JSON.parse(process.env.DHP_PROXY_HIDDEN || '{}')).map(([name, [ours, own, ...first]]) => [
  name, ours, own, first.length ? first[0] : own,
]);

function set(env, name, value) {
  if (value === null) delete env[name];
  else env[name] = value;
}

/** Node has skipped the variables in --env-file that the sidecar had set. */
function loadEnvFiles(names) {
  const files = process.execArgv.flatMap((each, at, all) => {
    const found = /^--env-file(?:-if-exists)?(?:=(.*))?$/s.exec(each);
    return found ? [found[1] ?? all[at + 1]] : [];
  });
  const fs = require('node:fs');
  for (const file of files.filter(fs.existsSync).reverse()) {
    const values = require('node:util').parseEnv(fs.readFileSync(file, 'utf8'));
    for (const name of names) if (name in values) process.env[name] ??= values[name];
  }
}

/** With NODE_USE_ENV_PROXY, Node has made its global agents from the sidecar's values. */
function renewAgents() {
  if (!process.env.NODE_USE_ENV_PROXY && !`${process.execArgv} ${process.env.NODE_OPTIONS}`.includes('--use-env-proxy')) return;
  for (const module of [require('node:http'), require('node:https')]) {
    const { options } = module.globalAgent;
    if (options.proxyEnv) module.globalAgent = new module.Agent({ ...options });
  }
  const [first, second] = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));
  const dispatcher = globalThis[second] ?? globalThis[first];
  if (!dispatcher || !hiddenIn(dispatcher, 'no proxy agent')) return;
  // Its members are replaced, because another global may wrap it.
  const renewed = new dispatcher.constructor();
  for (const each of Object.getOwnPropertySymbols(renewed)) if (/proxy agent$/.test(each.description)) dispatcher[each] = renewed[each];
}

/** Returns the sidecar's proxy URL with what the proxy must know of a child's own settings. */
function proxyUrl(ours, settings) {
  const url = new URL(ours);
  const suffix = Object.keys(settings).length ? `.${Buffer.from(JSON.stringify(settings)).toString('base64url')}` : '';
  return `http://${url.username}:${new URL(proxy.URL_TEXT).password}${suffix}@${url.host}`;
}

/** Returns a child's environment with the sidecar's values, and with the child's own in DHP_PROXY_HIDDEN. */
function forChild(env) {
  if (!hidden.length) return env;
  const values = hidden.map(([name, ours, own, first]) => [name, ours, env[name] === ours ? own : (env[name] ?? null), first]);
  const hasOwnCas = values.some(([name, , own, first]) => CAS.test(name) && own !== first);
  const [changed, table] = [{ ...env }, {}];
  for (const [name, ours, own, first] of values) {
    const settings = { ...(own !== first && { proxy: own ?? '' }), ...(hasOwnCas && { own_cas: true }) };
    const value = PROXY.test(name) ? proxyUrl(ours, settings) : ours;
    if (own === first || !(EXEMPT.test(name) || CAS.test(name))) changed[name] = value;
    table[name] = [value, own, first];
  }
  return { ...changed, DHP_PROXY_HIDDEN: JSON.stringify(table) };
}

function install() {
  // The sidecar has pointed the providers' variables at its routes, which only agents without a hook need.
  for (const [name, value] of Object.entries(JSON.parse(process.env.DHP_PROXY_RESTORE || '{}'))) set(process.env, name, value);
  const restored = Object.keys(JSON.parse(process.env.DHP_PROXY_RESTORE || '{}'));
  delete process.env.DHP_PROXY_RESTORE;
  for (const [name, ours, own] of hidden) {
    if (process.env[name] !== ours) continue;
    set(process.env, name, own);
    restored.push(name);
  }
  if (!restored.length) return;
  guarded('--env-file', () => loadEnvFiles(restored));
  guarded('NODE_USE_ENV_PROXY', renewAgents);
}

module.exports = { install, forChild };
