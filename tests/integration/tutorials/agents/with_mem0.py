"""mem0 with its default stores, a local Qdrant and a history in SQLite. Only Qdrant's directory is its own."""

from pathlib import Path

from mem0 import Memory
from serving import ask, pay, serve

memory = Memory.from_config({"vector_store": {"config": {"path": str(Path.home() / "qdrant")}}})


async def answer(customer, item, history):
    known = [each["memory"] for each in memory.search(item, filters={"user_id": customer})["results"]]
    advice = await ask(history, f"{item} for {customer}, given {known}?")
    memory.add(history[-2:], user_id=customer)
    return f"{advice} {await pay(customer, len(item), item)}"


serve(answer)
