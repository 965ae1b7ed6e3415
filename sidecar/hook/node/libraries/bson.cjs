// Covers `ObjectId` in the CommonJS build of bson. Its ids depend on the process, so they are replayed whole.
'use strict';

const { drawnId, whole } = require('../draws.cjs');
const { onLoad, replace } = require('../patching.cjs');

function install() {
  onLoad('bson/lib', 'bson.cjs', (exports) => {
    const { ObjectId } = exports;
    function construct(_, args, target) {
      const made = whole(() => Reflect.construct(ObjectId, args, target));
      const text = args.length ? '' : drawnId(construct, 'ObjectId', made.toHexString());
      return args.length || text === made.toHexString() ? made : Reflect.construct(ObjectId, [text], target);
    }
    replace(exports, 'ObjectId', new Proxy(ObjectId, { construct }));
    replace(ObjectId.prototype, 'constructor', exports.ObjectId);
  });
}

module.exports = { install };
