// Covers the CommonJS build of cuid2. Its ids depend on the process, so they are replayed whole.
'use strict';

const { generateWhole } = require('../draws.cjs');
const { onLoad, wrap } = require('../patching.cjs');

function install() {
  onLoad('@paralleldrive/cuid2', 'index.js', (exports) => {
    wrap(exports, 'createId', generateWhole);
    wrap(exports, 'init', (original, args) => {
      const made = { create: original(...args) };
      if (!args[0]?.random) wrap(made, 'create', generateWhole);
      return made.create;
    });
  });
}

module.exports = { install };
