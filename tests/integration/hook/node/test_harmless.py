"""Node programs behave with the hook as they do alone, both as an agent and as an agent's tool."""

import json
import subprocess

import pytest

from tests import runtimes

AS_AGENT = """
import http from 'node:http';
const server = http.createServer((request, response) => import(process.argv[2]).finally(() => response.end()));
server.listen(0, '127.0.0.1', () => {
  const headers = { 'DHP-Run': 'a1' };
  http.get({ ...server.address(), host: '127.0.0.1', headers, agent: false }, (answer) => answer.resume(server.close()));
});
"""

PROGRAMS = {
    "immer": """
        import { produce } from 'immer';
        const list = [1, 2, 3];
        list.shift(), list.push(4);
        const traps = [];
        const watched = new Proxy([1], new Proxy({}, { get: (_, name) => void traps.push(name) }));
        watched.shift(), watched.push(watched), watched.shift();
        print(produce({ list }, (draft) => void draft.list.push(draft.list.shift())), Reflect.ownKeys(list), traps);
    """,
    "descriptors": """
        import { promisify } from 'node:util';
        const modules = 'child_process crypto events fs fs/promises http https module net timers timers/promises tls';
        const owners = await Promise.all(modules.split(' ').map(async (name) => (await import(name)).default));
        const { Socket, Server } = await import('node:net');
        owners.push(globalThis, Date, Date.prototype, Array.prototype, Intl.DateTimeFormat.prototype, Socket.prototype);
        const shape = ({ value, get, set, ...rest }) =>
          [rest, !get, !set, typeof value === 'function' && [value.name, value.length, Reflect.ownKeys(value).map(String)]];
        const shapes = (owner) => Reflect.ownKeys(owner).map((key) => [String(key), shape(Object.getOwnPropertyDescriptor(owner, key))]);
        const format = new Intl.DateTimeFormat();
        print(owners.map(shapes), setTimeout === owners[9].setTimeout, format.format === format.format, Object.keys(new Server()));
        print(await promisify(setTimeout)(1, 'slept'), Object.keys(process.env).filter((name) => /^(http|no)s?_proxy|_CA|CERT/i.test(name)));
    """,
    "fake timers": """
        import timers from '@sinonjs/fake-timers';
        const clock = timers.install({ now: 0, toFake: ['Date', 'setTimeout', 'setInterval', 'setImmediate', 'Intl'] });
        class Later extends Date {}
        setTimeout(() => print(Date.now(), new Date(), new Later() instanceof Later, new Date().constructor === Date), 5);
        clock.tick(5);
        const { request } = await import('node:http');
        const answer = await new Promise((resolve) => request(URL_, { method: 'POST' }, resolve).end('order'));
        print(`${await answer.toArray()}`, clock.countTimers());
        clock.uninstall();
    """,
    "nock": """
        import axios from 'axios';
        import nock from 'nock';
        nock('https://shop.test').post('/pay').twice().reply(function () { return [200, this.req.headers]; });
        print((await axios.post('https://shop.test/pay', 'order')).data);
        print(await (await fetch('https://shop.test/pay', { method: 'POST' })).json());
        nock.restore();
        nock.recorder.rec({ dont_print: true, output_objects: true, enable_reqheaders_recording: true });
        print((await axios.post(URL_, 'order')).data, nock.recorder.play().map(({ scope, path, reqheaders }) => [scope, path, reqheaders]));
    """,
    "msw and MockAgent": """
        import axios from 'axios';
        import { http, HttpResponse } from 'msw';
        import { setupServer } from 'msw/node';
        import undici from 'undici';
        const server = setupServer(http.post('https://shop.test/pay', ({ request }) => HttpResponse.json([request.url, ...request.headers])));
        server.listen({ onUnhandledRequest: 'bypass' });
        print((await axios.post('https://shop.test/pay')).data, (await axios.post(URL_, 'order')).data);
        server.close();
        const agent = new undici.MockAgent();
        agent.disableNetConnect();
        undici.setGlobalDispatcher(agent);
        agent.get('https://shop.test').intercept({ path: '/pay' }).reply(200, ({ origin, headers }) => [origin, headers]);
        print(await (await fetch('https://shop.test/pay')).json());
    """,
    "threads and contexts": """
        import { once } from 'node:events';
        import vm from 'node:vm';
        import { Worker } from 'node:worker_threads';
        const code = `fetch('${URL_}').then(({ status }) => require('worker_threads').parentPort.postMessage([status, process.env.HTTP_PROXY]))`;
        print(await once(new Worker(code, { eval: true }), 'message'));
        const other = vm.runInNewContext('({ list: [1, 2], date: new Date(0) })');
        print([].shift.call(other.list), Date.prototype.toISOString.call(other.date), [].shift.call({ length: 1, 0: 'a' }));
    """,
    "bad arguments": """
        import children from 'node:child_process';
        import fs from 'node:fs';
        import net from 'node:net';
        for (const call of [
          () => children.spawn(), () => children.spawnSync('true', 'x'), () => children.execSync('true', [], 1),
          () => children.execFileSync('true', null, 7), () => net.connect(1 << 20), () => fs.mkdtempSync(), () => fs.open(1),
          () => setTimeout('code'), () => [].shift.call(null), () => Object.freeze([1]).shift(), () => crypto.randomUUID.call(1),
          () => Date.prototype.toISOString.call({}), () => new Date.now(),
        ]) try { call(), print('passed'); } catch (error) { print(error.name, error.code); }
        print(await fetch().catch((error) => error.message));
    """,
    "frozen intrinsics": """
        const list = [new Date().toISOString().length, crypto.randomUUID().length, Object.isFrozen(Error)];
        await new Promise((resolve) => setTimeout(resolve, 1));
        const { request } = await import('node:http');
        const answer = await new Promise((resolve) => request(URL_, { method: 'POST' }, resolve).end('order'));
        print(list.shift(), list, `${await answer.toArray()}`);
    """,
}
START = "const URL_ = process.env.SHOP, print = (...all) => printed.push(all), printed = [];\n"
END = "\nconsole.log(JSON.stringify(printed));"


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_prints_what_it_prints_alone(compare, script, project, net, hooked, proxy, major, name):
    flags = ["--frozen-intrinsics"] * (name == "frozen intrinsics")
    file = script(START + PROGRAMS[name] + END)
    alone, calls = compare(*flags, file, SHOP=net.http)
    assert len(calls) == PROGRAMS[name].count("URL_")

    (project / "agent.mjs").write_text(AS_AGENT)
    env = {
        each: value for each, value in hooked(SHOP=net.http).items() if "HTTP" not in each and "NO_" not in each
    }
    command = [runtimes.node(major), "--no-warnings", *flags, "agent.mjs", f"./{file}"]
    done = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, check=False, timeout=120)
    assert (done.stderr, json.loads(done.stdout)) == ("", alone)
    assert not [each for each in proxy.notes if "failed" in each]


def test_a_script_that_fails_prints_the_same_stack(tools, project, script, major):
    alone, inside = tools.both([runtimes.node(major), script("require('immer').produce()", ".cjs")], cwd=project)

    assert (inside.status, inside.stderr) == (1, alone.stderr)
