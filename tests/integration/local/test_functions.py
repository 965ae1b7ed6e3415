"""``@recorded`` functions in a real agent that is killed."""

from tests.integration.local.conftest import AGENT
from tests.integration.support.origin import Handler, origin
from tests.matrix import both_loops

HEAD = """
    import sqlite3, subprocess, threading
    from contextlib import closing
    from datetime import datetime
    from decimal import Decimal
    from sidecar.worker import recorded
"""


class Shop(Handler):
    def answer(self):
        self.respond(b"%d" % len(self.server.seen))


@both_loops()
async def test_a_rerun_gets_results_and_exceptions_without_calling_the_functions(local):
    await local.start()
    rows = local.send(HEAD, """
        @recorded(ignore="db")
        def insert(db, name):
            with db:
                return db.execute("insert into people values (?)", (name,)).lastrowid, Decimal("1.10")
        with closing(sqlite3.connect(DIRECTORY / "db")) as db:
            db.execute("create table if not exists people (name unique)")
            result = [insert(db, "ann")]
            try:
                insert(db, name="ann")
            except sqlite3.IntegrityError as error:
                result.append((str(error), error.sqlite_errorname))
            hold()
            result += [insert(db, "bob"), db.execute("select * from people").fetchall()]
    """)  # fmt: skip
    mails = local.send(HEAD, """
        @recorded
        async def mail(to, reference, at):
            note("mail", value=to)
            return f"{to} {reference} {os.getpid()}"
        order = ["ann", "bob", "cy"][:: -1 if IS_RESTARTED else 1]
        reference = uuid.uuid4()
        result = sorted(await asyncio.gather(*(mail(each, reference, datetime.now()) for each in order)))
        note("mailed", value=[result, str(reference)])
        hold()
    """)  # fmt: skip
    login = local.send(HEAD, """
        def logins(pw):
            @recorded
            def login(password, settings):
                note("login")
                return pw and f"welcome, {password}"
            return login
        class Settings:
            pass
        (settings := Settings()).dsn = "hunter2"[::-1]
        result = len(logins("hunter2"[::-1])("hunter2"[::-1] * 2, settings))
        hold()
    """)  # fmt: skip
    await local.kill_agent(rows, mails, login)

    assert await local.result(rows) == (
        "[(1, Decimal('1.10')), ('UNIQUE constraint failed: people.name', 'SQLITE_CONSTRAINT_UNIQUE'), "
        "(2, Decimal('1.10')), [('ann',), ('bob',)]]"
    )
    await local.result(mails)
    first, second = local.noted("mailed")
    assert (second, sorted(local.noted("mail"))) == (first, ["ann", "bob", "cy"])
    assert (await local.result(login), len(local.noted("login"))) == ("23", 1)
    assert not [each for each in await local.stage.journal(login.task_id) if b"2retnuh" in each.body]
    assert "replayed POST @recorded#insert" in await local.command("show", rows.task_id)


@both_loops()
async def test_a_rerun_that_might_repeat_a_function_waits_for_an_operator(local):
    await local.start()
    charge = """
        @recorded
        def charge(what, *_):
            note("charge", value=what)
            {}
    """
    interrupted = local.send(HEAD, charge.format("hold()"), "result = charge('interrupted')")
    not_data = local.send(
        HEAD, charge.format("return threading.Lock()"), "result = charge('lock').locked(); hold()"
    )
    mutating = local.send(HEAD, charge.format("_[0].append(1)"), "charge('mutating', []); hold()")
    other = local.send(HEAD, charge.format(""), "charge('other', os.getpid()); hold()")
    opaque = local.send(HEAD, charge.format(""), "charge('opaque', threading.Lock()); hold()")
    renamed = local.send(HEAD, charge.format("return Receipt()"), """
        if not IS_RESTARTED:
            sys.modules["__main__"].Receipt = Receipt = type("Receipt", (), {})
        charge("renamed")
        hold()
    """)  # fmt: skip
    cancelled = local.send(HEAD, """
        @recorded
        async def charge():
            note("charge", value="cancelled")
            task.cancel()
            await asyncio.sleep(600)
        await asyncio.wait([task := asyncio.create_task(charge())])
        hold()
    """)  # fmt: skip
    build = local.send(HEAD, """
        @recorded(repeatable=True)
        def build(step):
            note("build", value=step)
            return step == 2 and hold()
        result = [build(1), build(2)]
    """)  # fmt: skip
    unknown, diverged = [interrupted, not_data, mutating, renamed, cancelled], [other, opaque]
    await local.kill_agent(*unknown, *diverged, build)

    effects = [await local.review(each) for each in (*unknown, *diverged)]
    assert [each["reason"] for each in effects] == ["unknown_effect"] * 5 + ["diverged"] * 2
    assert {each["call"] for each in effects} == {"POST @recorded#charge"}
    assert len(local.noted("charge")) == len(set(local.noted("charge"))) == 7
    assert (await local.result(build), local.noted("build")) == ("[False, None]", [1, 2, 2])

    await local.resolve(interrupted, "--done", effects[0]["step"] + '={"$": "class", "receipt": 17}')
    await local.resolve(not_data, "--not-done", effects[1]["step"])
    assert await local.result(interrupted) == "{'$': 'class', 'receipt': 17}"
    assert await local.result(not_data) == "False"
    assert local.noted("charge")[7:] == ["lock"]


class Model(Handler):
    def answer(self):
        answer = b'{"choices": [{"message": {"role": "assistant", "content": "Go on."}, "finish_reason": "stop"}]}'
        self.respond(answer, content_type="application/json")


async def test_with_a_workspace_a_replayed_build_has_its_files_also_if_its_duration_varies(local, tmp_path):
    with origin(Model) as model:
        await local.start(AGENT, "--workspace", tmp_path / "files")
        seen = local.send(HEAD, f"URL = {model.url!r}", """
            log = DIRECTORY / "files/log"
            @recorded
            def build():
                note("build")
                subprocess.run(f"echo built >> {log}", shell=True)
            def ask(output):
                messages = [{"role": "tool", "content": output}]
                post(URL + "/v1/chat/completions", {"model": "m", "messages": messages})
            ask("begin")
            build()
            with log.open("a") as file:
                file.write("tested")
            ask(f"1 passed in 0.4{int(IS_RESTARTED)}s")
            hold()
            ask("end")
            result = log.read_text().split()
        """)  # fmt: skip
        await local.kill_agent(seen)
        assert await local.result(seen) == "['built', 'tested']"
    assert (len(model.seen), len(local.noted("build"))) == (4, 1)  # its requests form no loop
    assert not local.sidecar.logged("not protected")
