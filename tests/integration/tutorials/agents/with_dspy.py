"""DSPy with its default caches, which it opens during a process's first task."""

import asyncio

import dspy
from serving import pay, serve

dspy.configure(lm=dspy.LM("openai/gpt-4o-mini"))
advise = dspy.Predict("earlier, question -> answer")


async def answer(customer, item, history):
    advice = await advise.acall(earlier=str(history), question=f"{item} for {customer}?")
    receipt = await pay(customer, len(item), item)
    summary = await asyncio.to_thread(advise, earlier=advice.answer, question=f"{customer} has {receipt}")
    history.append(summary.answer)
    return " ".join(history)


serve(answer)
