"""An agent that names a cart by its task's id fills one cart, although it is killed between two items."""

import pytest


@pytest.mark.parametrize("language", ["python", "node", "python stored", "python table"])
async def test_a_rerun_gets_the_ids_that_its_effects_had(shop, language):
    await shop.start(*language.split())
    ways = ["url", "body", "header", "command", "context url", *["sql"] * (language != "node")]
    tasks = [await shop.waiting(f"{way} wait {way} count") for way in ways]
    await shop.kill_agent()
    for seen in tasks:
        await shop.completes(seen)
        await seen.ended()
        assert seen.texts["result"] == "2"
    assert shop.carts() == [2] * len(ways)


@pytest.mark.matrix
async def test_a_live_step_with_the_new_id_is_held_if_an_unknown_store_has_the_old_task(shop):
    await shop.start("python", "stored", "own")
    pairs = [("url", each) for each in ("url", "body", "header", "command", "sql", "count")] + [("sql", "count")]
    held = [await shop.waiting(f"{first} wait {second}") for first, second in pairs]
    free = [await shop.waiting(each) for each in ("url wait refresh pay", "sql wait sql", "count wait url")]
    await shop.kill_agent()
    for seen in held:
        [effect] = (await shop.rests(seen)).review["effects"]
        assert "another id" in effect["because"][-1]
    for seen in free:
        await shop.completes(seen)
    assert sorted(shop.carts()) == [1] * 9 + [2]
    await shop.order("review", "resolve", held[-1].task_id, "--not-done", effect["step"])
    await held[-1].ended()
    assert held[-1].completed


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("store", "cart", "sizes"), [("", "first", [2]), ("stored", "context", [2]), ("stored", "", [1, 1])]
)
async def test_a_restored_turn_causes_no_review(shop, store, cart, sizes):
    await shop.start("python", store)
    await shop.completes(first := shop.send(f"{cart} url"))
    task = await shop.stage.rpc(shop.sidecar, "GetTask", {"id": first.task_id})
    await shop.kill_agent()
    await shop.completes(shop.stage.send(shop.sidecar, f"{cart} url", contextId=task["contextId"]))
    assert shop.carts() == sizes
