"""An agent is killed in mid-report. The standby finishes it, and the client ends with a clean answer."""

from tests.frameworks.catalog import ON_DEMAND, frameworks
from tests.frameworks.fake_model import CALL_AT_70_PERCENT, REPORT, TOOLS, WORD
from tests.frameworks.wire import answer, normal, state, tags


@frameworks()
async def test_the_standby_completes_a_stream_with_a_clean_answer(deployment):
    await killed_and_completed(deployment, "stream", len(TOOLS))


# test_clients.py kills every framework at this point, under its own client.
@frameworks(*(() if ON_DEMAND else ("pydantic_ai", "strands")))
async def test_the_standby_completes_a_blocking_call_with_a_clean_answer(deployment):
    await killed_and_completed(deployment, "send", CALL_AT_70_PERCENT)


async def killed_and_completed(deployment, mode, call):
    undisturbed = await deployment.converse(deployment.direct, mode, REPORT)

    turn = await deployment.kill_during(call, deployment.converse(deployment.proxied, mode, REPORT))

    rerun = deployment.calls_of(deployment.standby)
    assert len(rerun) == len(TOOLS)
    assert len(deployment.model.invoices) == 2  # an agent without checkpoints repeats its side effects
    for task in (turn.result, turn.stored):
        assert state(task) == "completed", task["status"]
        assert rerun[-1].text in answer(task)
        assert tags([task["artifacts"], task["status"]]) <= {each.tag for each in rerun}
        # No second copy, empty leftover or note of the sidecar's: the artifacts are those of one whole run.
        assert normal(task["artifacts"]) == normal(undisturbed.result["artifacts"])
    # Nor was a streaming client ever shown answer text that the model did not write.
    shown = answer({"artifacts": [body["artifact"] for kind, body in turn.events if kind == "artifactUpdate"]})
    assert not WORD.sub("", shown).strip(" .\n")
