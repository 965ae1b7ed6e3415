// Posts to a URL with each of several clients, and prints what came of it: clients.mjs URL SETTINGS
//
// SETTINGS is JSON: `only` names clients, `tls` has their TLS options, `proxy` is a proxy's URL, and `before` is code.
import { readFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import axios from 'axios';
import dotenv from 'dotenv';
import got from 'got';
import { HttpsProxyAgent } from 'https-proxy-agent';
import nodeFetch from 'node-fetch';
import undici from 'undici';

const [url, settings] = [process.argv[2], JSON.parse(process.argv[3])];
const { only, proxy, before = '' } = settings;
new Function('dotenv', 'undici', 'https', 'readFileSync', before)(dotenv, undici, https, readFileSync);

const tls = settings.tls && { ...settings.tls };
for (const name of ['ca', 'cert', 'key']) if (tls?.[name]) tls[name] = readFileSync(tls[name]);
const module = url.startsWith('https:') ? https : http;
const agent = proxy ? new HttpsProxyAgent(proxy) : tls && new module.Agent({ keepAlive: true, ...tls });
const dispatcher = proxy ? new undici.ProxyAgent(proxy) : tls && new undici.Agent({ connect: tls });
const post = { method: 'POST', body: 'order' };

function request(send, options) {
  return new Promise((resolve, reject) => {
    const onAnswer = async (answer) => resolve(`${answer.statusCode} ${await answer.toArray()}`);
    send(module.request(url, { method: 'POST', agent, ...options }, onAnswer).on('error', reject));
  });
}

const read = async (answer) => `${answer.status} ${await answer.text()}`;
const CLIENTS = {
  fetch: () => fetch(url, { ...post, dispatcher }).then(read),
  'undici.fetch': () => undici.fetch(url, { ...post, dispatcher }).then(read),
  'undici.request': () => undici.request(url, { ...post, dispatcher }).then(({ body }) => body.text()),
  request: () => request((each) => each.end('order')),
  chunks: () => request((each) => each.write('or', () => each.end('der'))),
  expect: () =>
    request((each) => each.on('continue', () => each.end('order')), { headers: { Expect: '100-continue' } }),
  axios: () => axios.post(url, 'order', { httpAgent: agent, httpsAgent: agent }).then(({ data }) => data),
  got: () => got.post(url, { body: 'order', agent: { http: agent, https: agent }, retry: { limit: 0 } }).text(),
  'node-fetch': () => nodeFetch(url, { ...post, agent }).then(read),
};

const describe = (error) =>
  error && [
    error.constructor.name,
    error.code,
    error.syscall,
    error.message?.replace(/\w+:error:/, ''),
    describe(error.cause),
  ];

(async () => {
  const results = {};
  for (const name of only ?? Object.keys(CLIENTS)) results[name] = await CLIENTS[name]().catch(describe);
  console.log(JSON.stringify(results));
})();
