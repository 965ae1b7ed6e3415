// Shows the program the user's proxy and CA variables, and gives its children the sidecar's, which curl and git need.
'use strict';

const { createHash, randomBytes } = require('node:crypto');
const { existsSync, readFileSync, renameSync, writeFileSync } = require('node:fs');
const { dirname, join, resolve } = require('node:path');
const { guarded, hiddenIn } = require('./patching.cjs');
const proxy = require('./proxy.cjs');
const runs = require('./runs.cjs');

const ADDED_CAS = 'NODE_EXTRA_CA_CERTS';
const CA_VARIABLES = [
  'SSL_CERT_FILE',
  'REQUESTS_CA_BUNDLE',
  'CURL_CA_BUNDLE',
  'AWS_CA_BUNDLE',
  'GIT_SSL_CAINFO',
  'HTTPLIB2_CA_CERTS',
  ADDED_CAS,
];
const CERTIFICATE = /-----BEGIN [A-Z0-9 ]*CERTIFICATE-----[^-]+-----END [A-Z0-9 ]*CERTIFICATE-----/g;


/** By name: the sidecar's value, the user's in the parent process, and the user's when the sidecar started. */
const hidden = Object.entries(JSON.parse(process.env.DHP_PROXY_HIDDEN || '{}'));
const [ours, first] = [0, 2].map((at) => Object.fromEntries(hidden.map(([name, values]) => [name, values[at]])));

/** The user's file of additional CAs. Node ignores a later change, as by dotenv or --env-file. */
let addedFile;

const addedCas = () => (addedFile && existsSync(addedFile) ? readFileSync(addedFile, 'utf8') : '');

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
  for (const file of files.filter((each) => names.length && existsSync(each)).reverse()) {
    const values = require('node:util').parseEnv(readFileSync(file, 'utf8'));
    for (const name of names) if (name in values) process.env[name] ??= values[name];
  }
}

/** With NODE_USE_ENV_PROXY, Node has made its global agents from the sidecar's values. */
function renewAgents() {
  if (!process.env.NODE_USE_ENV_PROXY && !`${process.execArgv} ${process.env.NODE_OPTIONS}`.includes('--use-env-proxy'))
    return;
  for (const module of [require('node:http'), require('node:https')]) {
    const { options } = module.globalAgent;
    if (options.proxyEnv) module.globalAgent = new module.Agent({ ...options });
  }
  const [first, second] = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));
  const dispatcher = globalThis[second] ?? globalThis[first];
  if (!dispatcher || !hiddenIn(dispatcher, 'no proxy agent')) return;
  // Its members are replaced, because another global may wrap it.
  const renewed = new dispatcher.constructor();
  for (const each of Object.getOwnPropertySymbols(renewed))
    if (/proxy agent$/.test(each.description)) dispatcher[each] = renewed[each];
}

/** Writes a user's file with the proxy's CA, which is the last one in the sidecar's file `beside`. */
function writeBundle(file, beside) {
  const [users, sidecars] = [file, beside].map((each) => readFileSync(each, 'latin1').match(CERTIFICATE) ?? []);
  const content = `${[...users, sidecars.at(-1)].join('\n')}\n`;
  const path = join(dirname(beside), `trust-${createHash('sha256').update(content).digest('hex').slice(0, 16)}.pem`);
  if (!existsSync(path)) {
    const partial = `${path}.${randomBytes(8).toString('hex')}`;
    runs.using(null, () => writeFileSync(partial, content)); // it is no change by the run
    renameSync(partial, path);
  }
  return path;
}

/** Returns the files with the user's CAs and the proxy's, by variable, or undefined if they cannot be made. */
function bundlesFor(own) {
  const fileOf = (name, values) => values[name] || (/^(NODE|GIT)/.test(name) ? null : values.SSL_CERT_FILE) || null;
  const bundleOf = (name) =>
    fileOf(name, own) === fileOf(name, first) ? ours[name] : writeBundle(fileOf(name, own), ours[name]);
  try {
    return Object.fromEntries(CA_VARIABLES.filter((name) => name in ours).map((name) => [name, bundleOf(name)]));
  } catch {
    return undefined;
  }
}

const proxyOf = (scheme, values) =>
  values[`${scheme}_proxy`] || values[`${scheme.toUpperCase()}_PROXY`] || values.all_proxy || values.ALL_PROXY || '';

/** Returns a child's environment with the sidecar's values, as in the Python hook's `children`. */
function forChild(env) {
  if (!hidden.length) return env;
  const own = { all_proxy: env.all_proxy, ALL_PROXY: env.ALL_PROXY };
  for (const [name, values] of hidden) own[name] = env[name] === values[0] ? values[1] : (env[name] ?? null);
  const exempts = ['NO_PROXY', 'no_proxy'].some((name) => own[name] !== first[name]);
  const isKept = (name) => (own[name] !== first[name] && !/^no_proxy$/i.test(name)) || CA_VARIABLES.includes(name);
  const bundles = bundlesFor(own);
  const chosen = { ...Object.fromEntries(Object.entries(ours).filter(([name]) => !isKept(name))), ...bundles };
  for (const scheme of ['http', 'https']) {
    const [names, users] = [[`${scheme}_proxy`, `${scheme.toUpperCase()}_PROXY`], proxyOf(scheme, own)];
    const settings = JSON.stringify({ proxy: users, no_proxy: own.no_proxy || own.NO_PROXY || '', own_cas: !bundles });
    const isSame = bundles && !exempts && users === proxyOf(scheme, first);
    const suffix = isSame ? '' : `.${Buffer.from(settings).toString('base64url')}`;
    // The user in the URL may be the token of a @recorded function.
    const url = proxy.URL_TEXT.replace(/\/\/\w+:/, () => /\/\/\w+:/.exec(ours[names[0]])[0]).replace('@', `${suffix}@`);
    for (const name of names) chosen[name] = users.startsWith('socks') ? own[name] : url;
    if (users.startsWith('socks'))
      proxy.note('the calls of programs without the hook are not protected, because they use a SOCKS proxy');
  }
  const changed = { ...env };
  for (const [name, value] of Object.entries(chosen)) set(changed, name, value);
  // A proxy's URL may hold a password that the agent has removed for this child.
  const atStart = (name) => (first[name]?.includes('@') && own[name] !== first[name] ? 'changed' : first[name]);
  const listed = hidden.map(([name]) => [name, [chosen[name] ?? ours[name], own[name], atStart(name)]]);
  return { ...changed, DHP_PROXY_HIDDEN: JSON.stringify(Object.fromEntries(listed)) };
}

/** @type {Record<string, string | undefined>} The sidecar's variables that lead a program's shells to the stand-in. */
const shells = {};

/**
 * Returns those for a program that may be an engine for all tasks, if it has the user's own shell.
 * @param {Record<string, string | undefined>} env
 */
function forEngine(env) {
  const isSame = ['SHELL', 'BASH_ENV'].every((name) => !shells[name] || env[name] === shells[`DHP_USERS_SHELL_${name}`]);
  if (!shells.BASH_ENV || !isSame || env.DHP_STDIO_RELAY || env.DHP_HOOK_COMMAND) return {};
  const own = Object.keys(shells).map((name) => [name, env[name] ?? null]);
  return { ...shells, DHP_PROXY_RESTORE: JSON.stringify(Object.fromEntries(own)) };
}

function install() {
  // The sidecar has pointed the providers' variables at its routes, which only agents without a hook need.
  const routed = Object.entries(JSON.parse(process.env.DHP_PROXY_RESTORE || '{}'));
  delete process.env.DHP_PROXY_RESTORE;
  for (const [name] of routed) if (/^(SHELL|BASH_ENV|DHP_USERS_SHELL)/.test(name)) shells[name] = process.env[name];
  // A JVM prints its options, and a tool's output must be as it is alone.
  const { DHP_JVM_OPTION: option, JAVA_TOOL_OPTIONS: options } = process.env;
  if (option && options?.includes(option))
    routed.push(['JAVA_TOOL_OPTIONS', options === option ? null : options.replace(`${option} `, '').replace(option, '')]);
  delete process.env.DHP_JVM_OPTION;
  delete process.env.DHP_PROXY_CA;
  const shown = hidden.filter(([name]) => process.env[name] === ours[name]).map(([name, values]) => [name, values[1]]);
  for (const [name, value] of [...routed, ...shown]) set(process.env, name, value);
  addedFile = process.env[ADDED_CAS] && resolve(process.env[ADDED_CAS]);
  guarded('--env-file', () => loadEnvFiles([...routed, ...shown].map(([name]) => name)));
  if (shown.length) guarded('NODE_USE_ENV_PROXY', renewAgents);
}

module.exports = { forEngine, CERTIFICATE, install, forChild, addedCas };
