// Covers the random values of `crypto`.
'use strict';

const crypto = require('node:crypto');
const { generate } = require('../ids.cjs');
const { wrap } = require('../patching.cjs');

function install() {
  wrap(crypto, 'randomUUID', generate);
  wrap(Object.getPrototypeOf(crypto.webcrypto), 'randomUUID', generate);
}

module.exports = { install };
