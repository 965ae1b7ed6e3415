// Covers nodemailer's SMTP transports. Each mail is a step, with its connection and its login.
// `sidecar/recorder/proxy/kinds/mail.py` describes the frames.
'use strict';

const { Readable } = require('node:stream');
const background = require('../core/background.cjs');
const frames = require('../core/frames.cjs');
const fresh = require('../kinds/fresh.cjs');
const { described } = require('../kinds/mime.cjs');
const { adapt, guarded, need, onImport, onLoad, wrap } = require('../core/patching.cjs');
const proxy = require('../core/proxy.cjs');
const runs = require('../core/runs.cjs');

const { nextTick } = process; // fake timers may replace it

const serverOf = ({ host, port, secure }) => ({ host: proxy.bare(host || 'localhost'), port: Number(port) || (secure ? 465 : 587) });
const isRecorded = (transport) => proxy.OFFLINE || proxy.records(serverOf(transport.options));

/** Returns the whole message. An attachment may be a stream, so it is read only this once. */
function contentOf(message) {
  return new Promise((resolve, reject) => {
    const chunks = [];
    message.createReadStream()
      .on('data', (chunk) => chunks.push(Buffer.from(chunk)))
      .on('end', () => resolve(Buffer.concat(chunks)))
      .on('error', (error) => reject(Object.assign(error, { code: error.code === 'ERR_ACCESS_DENIED' ? error.code : 'ESTREAM', command: 'API' })));
  });
}

/** Sends a mail, and tells the sidecar before the first byte of the message leaves. Returns the error and the result. */
function sendLive(sidecar, mail, content, send) {
  let handedOver;
  async function* chunks() {
    await (handedOver ??= (sidecar.send('h'), sidecar.next()));
    yield content;
  }
  mail.message.createReadStream = () => Readable.from(chunks(), { objectMode: false });
  // The connection is part of the step, and one of a pool serves every run.
  return new Promise((resolve) => runs.using(null, () => send((...outcome) => resolve(outcome)))).then(async (outcome) => {
    await handedOver;
    return outcome;
  });
}

/** Returns the result of a mail or throws its error, live or from a recording. */
async function step(options, mail, send) {
  const run = runs.current();
  const token = run ? background.tokenWhenKnown(run) : background.foreignTokenWhenKnown();
  const { from, to } = mail.message.getEnvelope();
  const content = await contentOf(mail.message);
  const [message, text] = described(content);
  const body = JSON.stringify({ from, to: [...to].sort(), ...message });
  const values = run && guarded('a mail', () => fresh.header(run, '', Buffer.from(`${body}\n${text}`)));
  const sidecar = await frames.open('/.dhp/mail', await token);
  try {
    sidecar.send('c', { server: proxy.authorityOf(serverOf(options)), name: 'mail', body, fresh: values || '' });
    const [kind, recorded] = await sidecar.next();
    if (kind === 'a') {
      sidecar.send('k');
      if ('raised' in recorded) throw frames.read(recorded.raised);
      const given = { accepted: to, rejected: [], response: '250 OK', envelope: { from, to }, messageId: mail.message.messageId() };
      return 'returned' in recorded ? frames.read(recorded.returned) : given;
    }
    if (kind !== 'g') throw frames.refused(recorded);
    const [error, info] = await sendLive(sidecar, mail, content, send);
    // Some versions read the message after its envelope has failed, to discard it.
    const refused = error?.code === 'EENVELOPE' || (error?.code === 'EMESSAGE' && error.responseCode >= 400 && !options.lmtp);
    sidecar.send('r', error ? { raised: frames.written(error), refused } : { returned: frames.written(info) ?? null });
    await sidecar.next();
    if (error) throw error;
    return info;
  } finally {
    sidecar.close();
  }
}

/** Whether a transport is given what `step` expects. The class of a message is not in a transport's own file. */
const fits = ([mail, callback]) => adapt('nodemailer', () => {
  need(mail.message, 'createReadStream', 'getEnvelope', 'messageId');
  if (typeof callback !== 'function') throw new TypeError('send got unknown arguments');
  return true;
});

function coverTransport(Transport) {
  const { prototype } = Transport;
  need(Transport, 'options');
  wrap(prototype, 'send', function (original, args) {
    if (!(isRecorded(this) && fits(args))) return original.apply(this, args);
    const [mail, callback, ...rest] = args;
    step(this.options, mail, (done) => original.call(this, mail, done, ...rest)).then(
      (info) => nextTick(callback, null, info),
      (error) => nextTick(callback, error),
    );
    return undefined;
  });
  // It makes only a handshake, which changes nothing.
  wrap(prototype, 'verify', function (original, args) {
    const [callback] = args;
    if (!isRecorded(this) || (callback && typeof callback !== 'function')) return original.apply(this, args);
    const verified = proxy.OFFLINE ? Promise.resolve(true) : runs.using(null, () => original.call(this));
    if (!callback) return verified;
    verified.then((result) => nextTick(callback, null, result), (error) => nextTick(callback, error));
    return undefined;
  });
}

function coverMailer({ prototype }) {
  wrap(prototype, 'sendMail', function (original, args) {
    return args[1] ? original.apply(this, args) : background.withCurrentDoubt(() => original.apply(this, args));
  });
}

function install() {
  for (const [part, cover] of [['smtp-transport', coverTransport], ['smtp-pool', coverTransport], ['mailer', coverMailer]]) {
    for (const build of ['lib', 'dist/cjs']) onLoad(`nodemailer/${build}/${part}`, 'index.js', cover);
    onImport(new RegExp(`/nodemailer/dist/esm/${part}/index\\.js$`), (kind) => adapt('nodemailer', () => cover(kind)), (source, covered) =>
      source.replace(/^export default (\w+);$/m, `$& ${covered}($1);`));
  }
}

module.exports = { install };
