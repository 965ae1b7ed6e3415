// Covers the ids that a library takes from nanoid. They are replayed whole, if a call has had them. The agent's own
// are replayed as random bytes; see `crypto.cjs`.
'use strict';

const { askerOf } = require('../kinds/askers.cjs');
const { withDraws } = require('../kinds/draws.cjs');
const { onImport, onLoad, wrap } = require('../core/patching.cjs');

function generate(original, args) {
  const id = Reflect.apply(original, this, args);
  const chosen = withDraws((draws) => {
    const asker = id && !draws.isBusy('nanoid') && askerOf(generate);
    return asker && !asker.isOwn && draws.ofLibrary(asker.frames, `nanoid${id.length}`, id);
  });
  return chosen || id;
}

function customAlphabet(original, args) {
  return cover({ nanoid: original(...args) }).nanoid;
}

function cover(exports) {
  wrap(exports, 'nanoid', generate);
  if (exports.customAlphabet) wrap(exports, 'customAlphabet', customAlphabet);
  return exports;
}

const declares = (source, name) => new RegExp(`^(export )?(let|function) ${name}\\b`, 'm').test(source);

function install() {
  onLoad('nanoid', 'index.cjs', cover);
  onImport(/\/node_modules\/nanoid\/index\.js$/, cover, (source, covered) =>
    (declares(source, 'nanoid') && declares(source, 'customAlphabet')
      ? `${source}\n;({ nanoid, customAlphabet } = ${covered}({ nanoid, customAlphabet }));`
      : source));
}

module.exports = { install };
