"""Journals of tool loops, written as the proxy writes them."""

import json
from hashlib import sha256
from itertools import count

from bridge.journal import Kind
from bridge.resume.loops import TaskLoops
from bridge.resume.plan import TaskWork
from bridge.resume.requests import RunRequests
from bridge.resume.transcript import Transcript

PATH = "/v1/chat/completions"
TOOLS = ("add", "mail")
_ids = count(10_000_000)


def user(text):
    return {"role": "user", "content": text}


def said(text):
    return {"role": "assistant", "content": text}


def called(*names, id_="", **arguments):
    function = {"arguments": json.dumps(arguments)}
    calls = [{"id": id_ or f"call_{next(_ids)}", "function": function | {"name": name}} for name in names]
    return {"role": "assistant", "content": None, "tool_calls": calls}


def result(answer, text="ok"):
    return {"role": "tool", "tool_call_id": answer["tool_calls"][0]["id"], "content": text}


def body(*items, tools=TOOLS, system="You run a shop.", **members):
    offered = {"tools": [{"function": {"name": name}} for name in tools]} if tools else {}
    return {"model": "m", "messages": [{"role": "system", "content": system}, *items], **offered, **members}


def request(*items, path=PATH, **members):
    return Transcript.of(path, body(*items, **members))


def items(transcript):
    return [item.value for item in transcript.items[transcript.start :]]


class Journal:
    """``steps`` has each entry. Methods return the position of the first one that they append."""

    def __init__(self, message="tea"):
        self.steps = []
        self.add(Kind.DISPATCHED, intent={"inputs": {"message": {"parts": [{"text": message}]}}})
        self.begin_run()

    def add(self, kind, /, **members):
        self.steps.append((len(self.steps) + 1, kind, members))
        return len(self.steps)

    def note(self, phase, call=0, **members):
        return self.add(Kind.CALL, phase=phase, call=call, **members)

    def begin_run(self):
        self.add(Kind.BOUND, fresh=True)

    def answer_question(self, text):
        self.add(Kind.SUSPENDED)
        self.add(Kind.INPUT, message={"parts": [{"text": text}]})

    def intent(self, kind="http", target="shop", **members):
        return self.note("intent", len(self.steps) + 1, kind=kind, target=target, **members)

    def step(self, kind="http", target="shop", effect="once", **members):
        call = self.intent(kind, target, effect=effect, **members)
        self.note("answer", call, status=200)
        return call

    def use(self, name="db:27017", verb="used", **members):
        return self.note("outside", use=[verb, name], rule="", **members)

    def ask(self, sent, answer=None, *, path=PATH, whole=None, late=False, **members):
        text = json.dumps(sent)
        stored = {"line": f"POST model{path}", "headers": {}, "body": [text]}
        stored["digest"] = sha256(text.encode()).hexdigest()[:16]
        call = self.intent("model", "model", **{"request": stored, "checkpoint": "clear"} | members)
        if answer or whole:
            content = json.dumps(whole or {"choices": [{"message": answer}]})
            self.note("answer", call, status=200, headers=[], text=content, **({"late": True} if late else {}))
        return call

    def loop(self, *answers, before=(), message="tea", work=None, **members):
        """Journals a loop, with ``work[n]()`` in its n-th round. Returns its calls, and sets ``items``."""
        self.items, calls = [*before, user(message)], []
        marks = {name: members.pop(name) for name in ("signed", "has_token", "spliced") if name in members}
        for number, answer in enumerate(answers):
            calls.append(self.ask(body(*self.items, **members), answer, **marks))
            (work or {}).get(number, lambda: None)()
            if answer is not None:
                self.items += [answer, result(answer) if "tool_calls" in answer else user("Output: ok")]
        return calls

    def read(self, **options):
        loops, work = TaskLoops(lambda content, _: content), TaskWork(**options)
        for step in self.steps:
            loops.apply(*step)
            work.apply(*step)
        return loops, work

    @property
    def loops(self):
        return self.read()[0]

    def plan(self, places=(), own_writes=(), *, is_checked=True):
        loops, work = self.read()
        return work.plan(loops, {*places, *work.places}, own_writes, is_checked=is_checked)

    def requests(self, *skipped, earlier=(), losses=(), is_open=lambda _: True):
        if skipped:
            self.note("resume", skipped=skipped)
        return RunRequests(self.loops, is_open, earlier, losses)
