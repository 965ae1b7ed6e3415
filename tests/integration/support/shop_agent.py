"""A stock SDK agent that pays at ``--shop``. Told to "reply", it sends nothing but its answer, as a Message."""

import httpx
from a2a.helpers import new_task_from_user_message, new_text_message
from a2a.server.tasks import TaskUpdater
from a2a.types import Part

from sidecar.tools.demo import serving


class Payer(serving.Cancelable):
    def __init__(self, shop):
        self._shop = shop

    async def execute(self, context, event_queue):
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        replies = context.get_user_input() == "reply"
        if not replies:
            await event_queue.enqueue_event(new_task_from_user_message(context.message))
            await updater.start_work(updater.new_agent_message([Part(text="paying")]))
        async with httpx.AsyncClient(timeout=60) as web:
            paid = await web.post(f"{self._shop}/pay", json={"session": context.context_id, "do": ["hang"]})
        answer = f"receipt {paid.json()['receipt']:g}"
        if replies:
            await event_queue.enqueue_event(new_text_message(answer))
        else:
            await updater.add_artifact([Part(text=answer)], "receipt")
            await updater.complete()


if __name__ == "__main__":
    parser = serving.options("", 0)
    parser.add_argument("--shop")
    args = parser.parse_args()
    serving.serve(Payer(args.shop), serving.card("payer", "Pays.", args), args)
