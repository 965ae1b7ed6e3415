// Tells whose code asks for a random value or the time. Only the agent's own draws are always replayed.
'use strict';

const { realpathSync } = require('node:fs');
const { HOOK, allFrames, memoized } = require('../core/patching.cjs');
const { COMMAND } = require('../core/proxy.cjs');
const sources = require('../core/sources.cjs');

/** They draw on behalf of their caller. */
const HELPERS = /^(@isaacs\/ttlcache|date-fns|dayjs|lodash(-es|\.\w+)?|lru-cache|luxon|moment|underscore)$/;
/** So do these, and their entropy becomes an id and not a key. */
const ID_MAKERS = /^(ksuid|nanoid|short-uuid|typeid-js|ulidx?|uuid|uuidv7)$/;
/** They call the functions that the agent has given as the defaults of its columns. */
const DEFAULT_CALLERS = /^(@mikro-orm\/core|@sequelize\/core|drizzle-orm|sequelize)$/;
/** They draw only to stamp a file or to name its parts. Any other library may sign a request, or time one out. */
const FILE_WRITERS = new Set([
  'adm-zip', 'archiver', 'archiver-utils', 'compress-commons', 'docx', 'exceljs', 'fflate', 'jspdf', 'jszip', 'pdf-lib',
  'pdfkit', 'pptxgenjs', 'readdir-glob', 'tar-stream', 'xlsx', 'yazl', 'zip-stream',
]);
/** They draw only a job's time or a lock's token, which a re-run must send to Redis again. They count as file writers. */
const REDIS_USERS = /^(bullmq|redlock)$/;
const SELECTING = /shuffle|^(array)?sample(Size)?$|^(sort|toSorted)$/i;
const LAUNCHERS = /^(@langchain\/.+|@nestjs\/cli|mastra|next|nodemon|pm2|ts-node|tsx|vite-node)$/;

const packageOf = memoized((path) => /.*(?:^|\/)node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1]);
const factsOf = memoized((file) => ({
  counts: Boolean(file) && !file.startsWith(HOOK) && !/^node:(crypto|internal\/util)$/.test(file),
  isNode: file.startsWith('node:'),
  isLoader: file.startsWith('node:internal/modules/'),
}));
const fileOf = (frame) => factsOf(frame.getFileName() ?? '');

let installed;

/** Returns the package of the main script, if the agent is installed as one. */
function agentsPackage() {
  try {
    installed ??= (!COMMAND && packageOf(realpathSync(process.argv[1]))) || '';
  } catch {
    installed = '';
  }
  return LAUNCHERS.test(installed) ? '' : installed;
}

/** Returns 'agent', or the name of the package that a frame's code comes from; '' if a bundle does not say. */
function originOf(frame, file) {
  const outer = packageOf(file);
  if (outer && outer !== agentsPackage()) return outer;
  const module = sources.moduleOf(frame);
  return module === undefined ? '' : (packageOf(module) ?? 'agent');
}

/**
 * Returns the code for which the caller of `above` draws, or undefined if that is Node itself. `frames` begins with
 * that code. `maker` is the id library in between, with its function that draws. With `shapesData`, a library's draw
 * becomes an order, a sample, a column's id or with `writesFiles` a part of a file, in which no call shows it.
 */
function askerOf(above, limit = 6, all = allFrames(limit, above)) {
  const frames = all.filter((frame) => fileOf(frame).counts && !frame.isAsync());
  const hasNode = frames.some((frame) => fileOf(frame).isNode);
  let maker;
  for (const [index, frame] of frames.entries()) {
    if (hasNode && fileOf(frame).isNode) return undefined;
    const origin = originOf(frame, frame.getFileName());
    const isOwn = origin === 'agent';
    if (!isOwn && ID_MAKERS.test(origin)) maker ??= { name: origin, function: frame.getFunctionName() };
    else if (isOwn || !HELPERS.test(origin)) {
      if ((isOwn || maker) && index + 1 === frames.length && all.length === limit && limit < 24) break; // its caller is needed too
      const isLoading = hasNode && frames.some((each) => fileOf(each).isLoader);
      const callers = frames.slice(index).filter((each) => !(hasNode && fileOf(each).isNode));
      if (isOwn) return { frames: callers, isOwn, isLoading, maker };
      if (REDIS_USERS.test(origin)) maker ??= { name: origin, function: frame.getFunctionName() };
      const writesFiles = FILE_WRITERS.has(origin) || REDIS_USERS.test(origin);
      const shapesData = writesFiles || (maker ? DEFAULT_CALLERS.test(origin) : all.some((each) => SELECTING.test(each.getFunctionName())));
      return { frames: callers, isOwn, isLoading, maker, shapesData, writesFiles };
    }
  }
  return limit < 24 && all.length === limit ? askerOf(above, 24) : maker && { frames, isOwn: false, maker };
}

module.exports = { askerOf };
