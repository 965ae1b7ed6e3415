"""Kills or redeploys a shop's agent at random points, and compares each conversation with one without a sidecar.

    python -m tests.frameworks.lasting [--frameworks adk] [--databases postgres] [--kills 20] [--deploys 5]

It prints a line for each conversation that differs, and then a table. It fails unless each difference is a review
of an effect that was in flight.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

from sidecar.testing.postgres import PostgresServer
from sidecar.testing.stage import Stage
from tests.frameworks.lasting.shops import MESSAGES, Conversation, Shop
from tests.frameworks.lasting.world import World

FRAMEWORKS = ("langgraph", "adk", "openai_agents")
EFFECTS = ("rows", "payment", "mail")
IDLE_SHARE = 0.25


async def converse(shop, conversation, point=None, strike=None):
    """Holds a conversation. ``point`` is a message's number and a delay, or None for the time before it."""
    for number in range(MESSAGES):
        if point == (number, None):
            strike()
        saying = asyncio.ensure_future(shop.say(conversation))
        if point and point[0] == number and point[1] is not None:
            await asyncio.wait([saying], timeout=point[1])
            strike()
        if not await saying:
            break
    await shop.ready()
    return conversation


def verdict(conversation, found, clean, *, is_deploy, database):
    """Returns "equal", "review" for one that an effect in flight explains, or else what is wrong."""
    if repeated := [each for each in EFFECTS if found[each] > clean[each]]:
        return f"too many: {repeated}"
    if conversation.review:
        in_flight = ("SMTP ", *["SQL "] * (database == "sqlite"), *["POST "] * is_deploy)
        reason, _, call = conversation.review.partition(": ")
        return "review" if reason == "unknown_effect" and call.startswith(in_flight) else "another review"
    # After a deploy, the calls since the last effect are made again with the new prompt.
    names = [each for each in clean if found[each] != clean[each] and not (is_deploy and each == "model")]
    return "; ".join(f"{each}: {found[each]}\n  instead of {clean[each]}" for each in names) or "equal"


async def trial(name, database, options, directory, postgres):
    """Returns the verdicts of one framework on one database, for its kills and for its deploys."""
    chance, approvals = random.Random(f"{options.seed} {name} {database}"), ("yes", "no")
    with closing(World()) as world:
        async with Stage(directory) as stage:
            with closing(Shop(name, "lasting", world, stage, postgres, is_alone=True)) as alone:
                await alone.ready()
                clean = alone.outcomes([await converse(alone, Conversation(each)) for each in approvals])
            assert [[each[kind] for kind in EFFECTS] for each in clean] == [[1, 1, 1], [1, 0, 1]], clean
            with closing(Shop(name, "lasting", world, stage, postgres)) as shop:
                await shop.ready()
                held = [("clean", None, await converse(shop, Conversation(each))) for each in approvals]
                seconds = held[-1][2].seconds

                def deploy():
                    shop.write_prompt()
                    shop.launched.kill(whole=True)

                for index, kind in enumerate(["kill"] * options.kills + ["deploy"] * options.deploys):
                    is_idle = chance.random() < IDLE_SHARE
                    number = chance.choice((1, 2, 2, 3)) if is_idle else chance.randrange(MESSAGES)
                    share = chance.random()
                    point = number, None if is_idle else share * seconds[number]
                    # The OpenAI agent keeps its question in memory, where only its own task's re-run puts it back.
                    in_new_task = chance.random() < 0.4 and name != "openai_agents"
                    strike = deploy if kind == "deploy" else lambda: shop.launched.kill(whole=False)
                    conversation = Conversation(approvals[index % 2], in_new_task)
                    held.append((kind, point, await converse(shop, conversation, point, strike)))
                    if len(conversation.replies) < MESSAGES or point[0] == MESSAGES - 1:  # the agent is still cold
                        await converse(shop, Conversation("no"))
                assert world.prompts[-1].startswith(shop.prompt), "the last deploy has not taken effect"
                outcomes = shop.outcomes([each[2] for each in held])
            await stage.verify()
        assert not world.outside, "a framework tried to reach the network"
    verdicts = Counter()
    for (kind, point, conversation), found in zip(held, outcomes, strict=True):
        expected = clean[approvals.index(conversation.approval)]
        result = verdict(conversation, found, expected, is_deploy=kind == "deploy", database=database)
        verdicts[kind, result if result in ("equal", "review") else "wrong"] += 1
        if result != "equal":
            where = f"{kind} at {point}, {conversation.approval}{' in a new task' * conversation.in_new_task}"
            print(
                f"{name} on {database}, {where}, {conversation.order}: {result} {conversation.review}", flush=True
            )
    return verdicts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--frameworks", nargs="+", default=FRAMEWORKS, choices=FRAMEWORKS)
    parser.add_argument("--databases", nargs="+", default=("sqlite", "postgres"), choices=("sqlite", "postgres"))
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--deploys", type=int, default=5)
    parser.add_argument("--seed", default=str(random.randrange(10**6)))
    parser.add_argument("--keep", type=Path, help="a directory in which the logs and the journals stay")
    options, rows, is_wrong = parser.parse_args(), [], False
    print(f"seed {options.seed}", flush=True)
    with ExitStack() as stack:
        root = options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = stack.enter_context(PostgresServer()) if "postgres" in options.databases else None
        for name in options.frameworks:
            for database in options.databases:
                (directory := root / f"{name}-{database}").mkdir(parents=True)
                postgres = server if database == "postgres" else None
                found = asyncio.run(trial(name, database, options, directory, postgres))
                counts = [
                    found[kind, each] for kind in ("kill", "deploy") for each in ("equal", "review", "wrong")
                ]
                rows.append([name, database, *counts])
                is_wrong |= any(result == "wrong" for _, result in +found)
    heads = ["framework", "store", "kills: equal", "review", "wrong", "deploys: equal", "review", "wrong"]
    for cells in (heads, ["---"] * len(heads), *rows):
        print(f"| {' | '.join(map(str, cells))} |")
    return int(is_wrong)


if __name__ == "__main__":
    sys.exit(main())
