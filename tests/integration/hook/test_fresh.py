"""Ids that left the process are given out again in a re-run, and clock readings are listed where they occur."""

import json
import sys

import pytest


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


def test_an_id_is_found_in_any_form(python, proxy):
    code = """
        import gzip, urllib.parse, urllib.request as r, uuid
        a, b, c, d, header, unsent = ids = [uuid.uuid4() for _ in range(6)]
        body = gzip.compress(f"{a.hex} INV-{b.hex[:6].upper()} {c}".encode())
        r.urlopen(r.Request("https://shop.test/?" + urllib.parse.quote(d.urn), body, {"Key": str(header)})).close()
        result = [str(each) for each in ids]
    """
    ids = python("a1", code)

    assert [*dict.fromkeys(proxy.seen[0].fresh["ids"].values())] == ids[3::-1]
    assert proxy.seen[0].fresh["varying"] == [ids[4]]


def test_the_servers_own_ids_vary_and_are_not_replayed(python, proxy):
    code = """
        server = {"__name__": "a2a.server.id_generator"}
        exec("import uuid; task = str(uuid.uuid4())", server)
        post("pay", result := server["task"])
    """
    first, again = python("a1", code), python("b2", code, rerun=True)

    assert first != again
    assert [each.fresh for each in proxy.seen] == [{"ids": {}, "varying": [each]} for each in (first, again)]


def test_the_header_is_bounded_and_has_the_newest_ids(python, node, proxy):
    ids = python("a1", "import uuid\npost('pay', result := [str(uuid.uuid4()) for _ in range(1000)])")
    more = node(
        "a1", "const ids = Array.from(Array(1000), () => randomUUID()); await post('', `${ids}`); return ids"
    )

    for seen, made in zip(proxy.seen, (ids, more), strict=True):
        assert 23_000 < len(seen.headers["dhp-fresh"]) <= 24_000
        assert [*seen.fresh["ids"].values()] == made[::-1][: len(seen.fresh["ids"])]


READINGS = {
    "python": [
        "datetime.now().isoformat()", "str(datetime.utcnow())", "f'{datetime.today():%A, %d %B %Y}'",
        "date.today().isoformat()", "datetime.now().strftime('%H:%M')", "str(datetime.now().date())",
        "datetime.now(timezone.utc).replace(microsecond=0).astimezone().isoformat()",
        "datetime.fromtimestamp(time.time()).ctime()", "time.strftime('%Y/%m/%d\\u202f%X')", "time.ctime()",
        "time.strftime('%c', time.gmtime())", "time.time()", "int(time.time())", "round(time.time() * 1000)",
        "time.time_ns()", "f'{time.time():.2f}'", "int(datetime.now().timestamp())",
    ],
    "node": [
        "new Date().toISOString()", "JSON.parse(JSON.stringify(new Date()))", "`${new Date()}`", "Date()",
        "new Date().toLocaleString('en-US')", "new Date().toISOString().slice(0, 10)", "Date.now()",
        "Math.floor(Date.now() / 1000)", "new Date(Date.now()).toUTCString()", "new Date().getTime()",
        "new Intl.DateTimeFormat('de', {dateStyle: 'full'}).format(new Date())",
    ],
}  # fmt: skip
DATA = {
    "python": [
        "datetime(2020, 1, 2, 3, 4).isoformat()", "str(date.fromisoformat('2020-01-02'))", "time.ctime(0)",
        "datetime.now().replace(year=2020).isoformat()", "datetime.now().strftime('%Y')",
        "datetime.now().strftime('%B')", "str(datetime.fromtimestamp(1e9))", "time.time() - 60",
        "time.strftime('%c', time.gmtime(0))",
    ],
    "node": [
        "new Date('2020-01-02').toISOString()", "`${new Date(1e12)}`", "Date.now() - 60000",
        "((date) => (date.setFullYear(2020), date.toISOString()))(new Date())",
        "new Date().toLocaleDateString('en', {year: 'numeric'})",
    ],
}  # fmt: skip
SEND = {
    "python": "from datetime import *\nimport json, time\npost('a', json.dumps(['at %s.' % ({})]))",
    "node": "await post('a', JSON.stringify(['at ' + ({}) + '.']))",
}


@pytest.mark.parametrize("language", SEND)
@pytest.mark.sampled
def test_readings_of_the_clock_are_listed_and_other_dates_are_not(agent_of, proxy, language):
    agent = agent_of(language)
    for number, expression in enumerate(READINGS[language] + DATA[language]):
        agent(f"run{number}", SEND[language].format(expression))
        text = json.loads(proxy.seen[-1].body)[0][3:-1]
        assert proxy.seen[-1].fresh["varying"] == [text] * (expression in READINGS[language]), expression


def test_a_serialiser_renders_a_reading_too_but_only_in_its_own_run(python, proxy):
    code = """
        import orjson, pydantic
        from datetime import datetime, timezone
        class Order(pydantic.BaseModel):
            local: datetime = pydantic.Field(default_factory=datetime.now)
            utc: datetime
        order = Order(utc=datetime.now(timezone.utc))
        post("a", order.model_dump_json())
        post("a", orjson.dumps(order.model_dump()).decode())
    """
    python("a1", code)
    python("b2", "post('a', [order.utc.isoformat(), datetime.now().year])")

    for seen in proxy.seen[:2]:
        assert sorted(seen.fresh["varying"]) == sorted(json.loads(seen.body).values())
    assert proxy.seen[2].fresh["varying"] == []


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
