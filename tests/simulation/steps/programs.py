"""Generated agents, and the promise that they check. The simulator and a real process run the same programs.

A program is a list of nodes. It branches on statuses, on the order of answers, on the time, on drawn values and on
its client's answers. Its result is everything that it has seen. This module uses only the standard library.
"""

import asyncio
import itertools
import random
from collections import Counter

KINDS = ("read", "model", "effect", "effect", "keyed")
EFFECTS = ("effect", "keyed", "tool", "untagged", "command", "sql")


def generate(seed, extras=(), *, asks=True):
    """Returns a program. ``extras`` are further kinds of node."""
    dice, names = random.Random(seed), (f"n{each}" for each in itertools.count())

    def block(depth, *, may_ask):
        return [node(depth, may_ask=may_ask) for _ in range(dice.randint(*((3, 4), (1, 2), (0, 1))[depth]))]

    def node(depth, *, may_ask):
        forms = (
            ["call"] * 4 + ["race", "draw", "sleep", "say", *extras] + ["both"] * (depth < 2) + ["ask"] * may_ask
        )
        form, name = dice.choice(forms), next(names)
        inner = [
            block(depth + 1, may_ask=may_ask and form != "both")
            if depth < 2 and form not in ("sleep", "say")
            else []
            for _ in range(2)
        ]
        options = {
            "call": {"kind": dice.choice(KINDS), "tries": dice.choice([1, 1, 2])},
            "race": {"kind": dice.choice(KINDS), "cancels": dice.random() < 0.5},
            "draw": {"source": dice.choice(["random", "time"])},
            "sleep": {"ms": dice.choice([30, 300, 2500])},
        }
        if form == "sql":
            options[form] = {"writes": dice.choice(["never", "first", "last"]), "shows_id": dice.random() < 0.3}
            options[form]["ends"] = dice.choice(["COMMIT", "COMMIT", "COMMIT", "ROLLBACK", ""])
        return {"form": form, "name": name, "blocks": inner, **options.get(form, {})}

    return block(0, may_ask=asks)


def call(name, kind="effect", then=(), otherwise=()):
    """Returns a node that makes a call, and goes on by whether it succeeds."""
    return {"form": "call", "name": name, "kind": kind, "tries": 1, "blocks": [then, otherwise]}


def draw(name, source, block):
    """Returns a node whose value goes into each call of a block."""
    return {"form": "draw", "name": name, "source": source, "blocks": [block, block]}


def race(name, first, second):
    """Returns a node that reads from two targets at once, and goes on by which answers first."""
    return {"form": "race", "name": name, "kind": "read", "cancels": False, "blocks": [first, second]}


class Agent:
    """Runs a program.

    Args:
        world: has ``call``, ``draw``, ``ask``, ``say`` and ``sleep``. A call returns
            a receipt, "refused" or "error".

    Attributes:
        seen: by name, the kind of each call, the values that it carried, and the outcome of each try.
    """

    def __init__(self, world):
        self.world, self.seen = world, {}

    async def run(self, block, values=()):
        for node in block:
            await getattr(self, node["form"])(node, values)
        return self.seen

    async def _try(self, name, kind, values, tries=1):
        outcomes = self.seen.setdefault(name, {"kind": kind, "values": [*values], "tries": []})["tries"]
        for _ in range(tries):
            outcomes.append("error")  # also if it is cancelled
            outcomes[-1] = await self.world.call(name, kind, values)
            if outcomes[-1] not in ("refused", "error"):
                return True
        return False

    async def call(self, node, values):
        is_ok = await self._try(node["name"], node["kind"], values, node["tries"])
        await self.run(node["blocks"][not is_ok], values)

    async def tool(self, node, values):
        await self.call(node | {"kind": node["form"], "tries": 1}, values)

    untagged = command = tool

    async def sql(self, node, values):
        """Runs a block inside a transaction, with the value that it has read. The world needs ``connect``."""
        name, execute, serial = node["name"], await self.world.connect(node), 0
        await execute("BEGIN")
        values = (*values, await execute(f"SELECT value FROM {name}"))
        if node["writes"] == "first":
            serial = await execute(f"INSERT INTO {name}", values)
        await self.run(node["blocks"][0], (*values, serial) if node["shows_id"] else values)
        if node["writes"] == "last":
            serial = await execute(f"INSERT INTO {name}", values)
        if node["ends"]:
            await execute(node["ends"])
        tries = [f"{name}#{serial}"] if serial and node["ends"] == "COMMIT" else []
        self.seen[name] = {"kind": "sql", "values": [*values], "tries": tries}

    async def race(self, node, values):
        tries = [asyncio.ensure_future(self._try(node["name"] + each, node["kind"], values)) for each in "ab"]
        try:
            done, late = await asyncio.wait(tries, return_when=asyncio.FIRST_COMPLETED)
            for each in late if node["cancels"] else ():
                each.cancel()
            winner = tries[0] not in done
            self.seen[node["name"]] = {"kind": "race", "winner": winner}
            if any(each["form"] == "ask" for each in nodes_of(node["blocks"][winner])):
                await asyncio.wait(tries)  # no call outlasts its turn
            await self.run(node["blocks"][winner], values)
            await asyncio.wait(tries)
        finally:
            for each in tries:
                each.cancel()

    async def both(self, node, values):
        await asyncio.gather(*(self.run(each, values) for each in node["blocks"]))

    async def draw(self, node, values):
        value = self.world.draw(node["name"], node["source"])
        self.seen[node["name"]] = {"kind": "draw", "value": value}
        await self.run(node["blocks"][value % 2], (*values, value))

    async def ask(self, node, values):
        answer = await self.world.ask(node["name"])
        self.seen[node["name"]] = {"kind": "ask", "answer": answer}
        await self.run(node["blocks"][not answer], values)

    async def sleep(self, node, _):
        await self.world.sleep(node["ms"])

    async def say(self, node, _):
        await self.world.say(node["name"])


def nodes_of(block):
    for node in block:
        yield node
        for each in node["blocks"]:
            yield from nodes_of(each)


class Targets:
    """The servers. Each try gets a fate that a seed decides, and an effect that happens gets a receipt.

    Attributes:
        receipts: the name and the values of each effect and each paid call, by receipt.
    """

    FATES = ("ok",) * 7 + (429, 503, "500", "500 after", "drop", "drop after")

    def __init__(self, seed, fates=FATES):
        self._seed, self._fates, self._tries, self._keyed, self.receipts = seed, fates, Counter(), {}, {}

    def serve(self, name, kind, values, key):
        """Returns the try's fate, its receipt, and the milliseconds that it takes."""
        self._tries[name] += 1
        dice = random.Random(f"{self._seed}/{name}/{self._tries[name]}")
        fate, ms, receipt = dice.choice(self._fates), dice.uniform(5, 400), f"{name}#{self._tries[name]}"
        if kind == "keyed" and key in self._keyed:
            return fate, self._keyed[key], ms
        if kind not in ("read", "resource") and (
            fate in ("ok", "slow") or ("after" in str(fate) and kind != "model")
        ):
            self.receipts[receipt] = name, kind, [*values]
            self._keyed[key] = receipt
        return fate, receipt, ms


def mixed_paths(program, receipts):
    """Returns why no run without a kill makes all these effects, or "". This holds also for a task in review."""
    made = {each[0].rstrip("ab") for each in receipts.values() if each[1] in EFFECTS}
    for node in nodes_of(program):
        taken = [made & {each["name"] for each in nodes_of(block)} for block in node["blocks"]]
        if all(taken) and node["form"] != "both" and node["blocks"][0] is not node["blocks"][1]:
            return f"both branches of {node['name']} have had effects: {taken}"
    return ""


def broken_promise(result, receipts, *, counts_paid_calls):
    """Returns why no run without a kill has this result together with these effects, or "".

    The result names its run's path and the outcome of each try. Of the runs without a kill that have this result,
    each has one effect for a try that succeeded, none for one that was refused, and one or none for an error.
    """
    kinds = (*EFFECTS, "model") if counts_paid_calls else EFFECTS
    happened = {receipt: each for receipt, each in receipts.items() if each[1] in kinds}
    for name, count in Counter(each[0] for each in happened.values()).items():
        tries = result.get(name, {}).get("tries", ())
        if count > sum(each != "refused" for each in tries):
            return f"{name} happened {count} times, but the result has the tries {tries}"
    for receipt, (name, _, values) in happened.items():
        if values != result[name]["values"]:
            return f"{receipt} was made with {values}, but the result has {result[name]['values']}"
    for name, each in result.items():
        for receipt in each["tries"] if each["kind"] in kinds else ():
            if receipt not in ("refused", "error") and happened.get(receipt, ("",))[0] != name:
                return f"the result has {receipt} for {name}, which did not happen"
    return ""
