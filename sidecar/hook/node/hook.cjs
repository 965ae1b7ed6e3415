// The hook inside a Node agent, loaded by --require. It needs Node 18 and uses only built-in modules.
//
// All its files are loaded here, before the program can mock `fs` or install a compiler for `require`.
'use strict';

const INSTALLED = Symbol.for('dhp-sidecar.hook');

// From `exec --install`. Children inherit the file's content.
if (process.env.DHP_HOOK_VARIABLES) {
    try {
        const variables = JSON.parse(require('node:fs').readFileSync(process.env.DHP_HOOK_VARIABLES, 'utf8'));
        Object.assign(process.env, variables, { DHP_RELAY_PYTHON: 'python3' });
        delete process.env.DHP_HOOK_VARIABLES;
    } catch (error) {
        // Only the agent itself has this variable, and it does not know the sidecar's address yet.
        process.stderr.write(
            `dhp-sidecar: calls are not protected, because the hook cannot read its variables: ${error}\n`,
        );
    }
}

if (process.env.DHP_PROXY?.startsWith('http://') && !process[INSTALLED] && parseInt(process.versions.node, 10) >= 18) {
    Object.defineProperty(process, INSTALLED, { value: true });
    const { guarded } = require('./patching.cjs');
    const runs = require('./runs.cjs');
    const load = (part) => guarded(part, () => [part, require(`./${part}.cjs`)]) ?? [];
    const install = (parts) => {
        for (const [part, exports] of parts) if (exports) guarded(part, exports.install);
        require('node:module').syncBuiltinESMExports();
    };

    const isTool = process.env.DHP_HOOK_COMMAND || process.env.DHP_HOOK_RUN;
    const always = [
        'variables',
        'servers',
        'sockets',
        'clients',
        'background',
        'processes',
        'stdio',
        'ids',
        'clocks',
    ].map(load);
    // A tool works for one run, which has reported the tool's start. It needs these only if it is sent messages.
    const forAgents = ['queues', 'changes'].map(load);
    install(isTool ? always : [...always, ...forAgents]);
    if (isTool) runs.beforeFirstMessage(() => install(forAgents));
}
