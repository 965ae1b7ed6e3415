"""Ids that left the process are given out again in a re-run, and clock readings are listed where they occur."""

import sys


def test_parallel_tools_get_their_own_ids_again_in_any_order(python, proxy):
    code = """
        from datetime import datetime
        from uuid import uuid4
        def new_reference(): return uuid4()
        def pay(customer, at):
            unsent, reference = uuid4(), new_reference()
            post("pay", reference)
            return str(reference), str(unsent)
        result = {each: pay(each, f"at {datetime.now()}") for each in CUSTOMERS}
    """
    first = python("a1", code.replace("CUSTOMERS", "['ada', 'bob']"))
    again = python("b2", code.replace("CUSTOMERS", "['eve', 'bob', 'ada']"), rerun=True)
    later = python("b2", code.replace("CUSTOMERS", "['ada']"), rerun=True)
    other = python("c3", code.replace("CUSTOMERS", "['ada']"))

    assert [again[each] for each in first] == [*first.values()]
    everything = [each for run in (first, again, later, other) for pair in run.values() for each in pair]
    assert len(set(everything)) == len(everything) - 4


def test_node_gets_its_ids_again(node, proxy):
    code = """
        const crypto = require('crypto'), {execFileSync} = require('child_process');
        const ids = [randomUUID(), crypto.webcrypto.randomUUID(), crypto.randomUUID()];
        await post('pay', JSON.stringify(ids));
        const script = 'id = require("crypto").randomUUID(); console.log(id); fetch("https://shop.test/" + id)';
        return [...ids, `${execFileSync(process.execPath, ['-e', script])}`, randomUUID()];
    """
    first, again, other = node("a1", code), node("b2", code, rerun=True), node("c3", code)

    assert first[:4] == again[:4]
    assert len({*first, *again, *other}) == 11


def test_each_child_process_gets_its_own_ids_again(python, proxy):
    script = "import sys, uuid, urllib.request as r; r.urlopen(f'https://shop.test/{uuid.uuid4()}/{sys.argv[1]}')"
    code = f"""
        import subprocess, uuid
        for _ in range(2): subprocess.run([{sys.executable!r}, "-c", {script!r}, uuid.uuid4().hex])
    """
    python("a1", code)
    python("b2", code, rerun=True)

    targets = [each.target for each in proxy.seen]
    assert targets[:2] == targets[2:]
    assert len({part for each in targets for part in each.split("/")[3:]}) == 4


def test_the_servers_own_ids_vary_and_are_not_replayed(python, proxy):
    code = """
        server = {"__name__": "a2a.server.id_generator"}
        exec("import uuid; task = str(uuid.uuid4())", server)
        post("pay", result := server["task"])
    """
    first, again = python("a1", code), python("b2", code, rerun=True)

    assert first != again
    assert [each.fresh for each in proxy.seen] == [{"ids": {}, "varying": [each]} for each in (first, again)]


def test_the_clocks_keep_their_types_and_habits(python, node):
    code = """
        import _datetime, copy, datetime as d, pickle, time
        class Own(d.datetime):
            clock = time.time
        now = d.datetime.now(tz=d.timezone.utc)
        assert d.datetime is _datetime.datetime is type(now) and type(Own.now()) is Own
        assert abs(Own.now().clock() - now.timestamp()) < 60
        for each in (now, time.time, d.datetime.now, d.date.today):
            assert pickle.loads(pickle.dumps(each)) == copy.deepcopy(each) == each
        result = True
    """
    assert python("a1", code)
    code = """
        class Own extends Date {}
        const date = new Date();
        return [date.constructor === Date, new Own() instanceof Own, require('util').types.isDate(date),
          require('fs').statSync('.').mtime instanceof Date, Date.name === 'Date',
          new Date(2020, 1).getMonth() === 1];
    """
    assert all(node("a1", code))
