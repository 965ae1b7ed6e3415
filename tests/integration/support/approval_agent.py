"""An agent that drops two tables, each after an approval. The first message sets the approval timeout."""

from __future__ import annotations

from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.types import Part

from examples import serving
from sidecar.worker import ApprovalDenied, Approvals, declare_durable, durable_run


class Asker(serving.Cancelable):
    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        run = await durable_run(context, event_queue)
        assert context.message is not None
        approvals = Approvals(run, context, caller=str(context.message.metadata["who"]))
        state = run.last_checkpoint or {"wait_s": float(context.get_user_input())}
        try:
            for table in ("t", "u"):
                if not await approvals.granted("drop", table, checkpoint=state, wait_s=state["wait_s"]):
                    return
            said = "dropped"
        except ApprovalDenied as denied:
            said = denied.message
        await run.add_artifact([Part(text=said)], "outcome")
        await run.complete()


if __name__ == "__main__":
    args = serving.options("", 0).parse_args()
    serving.serve(Asker(), declare_durable(serving.card("asker", "Asks before it drops.", args)), args)
