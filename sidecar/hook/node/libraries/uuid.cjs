// Covers the uuid package. From version 9, its v4() calls `crypto.randomUUID`.
'use strict';

const { generate } = require('../ids.cjs');
const { onLoad, wrap } = require('../patching.cjs');

function install() {
  onLoad('uuid/dist', 'v4.js', (exports) => exports.default && wrap(exports, 'default', generate));
}

module.exports = { install };
