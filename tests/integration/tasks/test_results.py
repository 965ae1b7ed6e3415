"""Results that an agent sends late, in pieces or only in its stored Task reach the journal; nothing runs twice."""

import asyncio

import pytest

from tests.integration.support.off_spec import all_text, find
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    FAILED,
    INPUT_REQUIRED,
    SUBMITTED,
    WORKING,
    Play,
    answer,
    chunk,
    in_turn,
    status,
    stream,
    task,
)
from tests.integration.support.sharing import shares_processes
from tests.integration.support.stage import message, wait_for

RESULT = [{"artifactId": "r", "parts": [{"text": "the result"}]}]
NO_METHOD = {"code": -32601, "message": "Method not found"}


def reply(text):
    return {"message": {"messageId": text, "role": "ROLE_AGENT", "parts": [{"text": text}]}}


def stored(state=COMPLETED, **fields):
    return answer(task(state, **fields)["task"])


async def started(stage, agent):
    sidecar = stage.sidecar(agent.url)
    await stage.ready()
    return sidecar


async def streamed(stage, sidecar, **fields):
    seen = stage.stream(sidecar, "SendStreamingMessage", message("go", **fields))
    await seen.ended()
    return seen


async def test_the_stored_task_survives_a_restart_and_stays_out_of_the_stream(stage):
    notes = [{"messageId": f"n{n}", "role": "ROLE_AGENT", "parts": [{"data": {"event": n}}]} for n in range(6)]
    history = [message("go", messageId="mine")["message"], *notes]
    play = Play(
        SendStreamingMessage=stream(task(SUBMITTED), status(COMPLETED)),
        GetTask=stored(artifacts=RESULT, history=history, metadata={"event": "x"}),
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        seen = await streamed(stage, sidecar, messageId="mine")
        assert [next(iter(frame.event)) for frame in seen.frames] == ["task", "statusUpdate"]
        sidecar.kill()
        done = await stage.journalled(await started(stage, agent), seen.task_id)
        assert [each["messageId"] for each in done["history"]] == [each["messageId"] for each in history]
        assert (done["artifacts"], done["metadata"]) == (RESULT, {"event": "x"})
    await stage.verify()


async def test_a_result_that_is_stored_after_the_end_was_announced_is_waited_for(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), status(COMPLETED)),
        GetTask=in_turn(stored(WORKING), answer(error={"code": -32603}), stored(artifacts=RESULT)),
    )
    async with RawAgent(play) as agent:
        done = await stage.outcome(await started(stage, agent), message("go"))
        assert (done["status"]["state"], done["artifacts"]) == (COMPLETED, RESULT)


async def test_a_result_lost_with_its_agent_is_not_made_again_without_the_hook(stage):
    async def completes_and_dies(exchange):
        first._server.close()
        await exchange.head(Connection="close")
        for event in (task(WORKING), status(COMPLETED)):
            await exchange.write(b"data: %b\n\n" % exchange.frame(event))
        for connection in first._connections:
            connection.cancel()

    standby = Play(SendStreamingMessage=stream(task(WORKING), status(COMPLETED)), GetTask=stored(artifacts=RESULT))
    async with RawAgent(completes_and_dies) as first, RawAgent(standby) as second:
        sidecar = stage.sidecar(first.url, agent__progress_limit_s=1)
        await started(stage, second)
        seen = await streamed(stage, sidecar)

        async def review():
            return (await stage.handoff(seen.task_id)).review

        assert ((await wait_for(review))["reason"], standby.sent) == ("unread_result", [])
    await stage.verify()


async def test_a_question_includes_output_found_only_in_the_stored_task(stage):
    asks = status(INPUT_REQUIRED, "which?")["statusUpdate"]["status"]
    play = Play(
        SendStreamingMessage=in_turn(
            stream(task(WORKING), status(INPUT_REQUIRED)), stream(status(COMPLETED, "ok"))
        ),
        GetTask=stored(status=asks, artifacts=RESULT, history=[reply("thinking")["message"], asks["message"]]),
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        seen = await streamed(stage, sidecar)
        asked = await stage.journalled(sidecar, seen.task_id)
        assert (asked["status"], asked["artifacts"]) == (asks, RESULT)
        play.parts["GetTask"] = stored()
        await streamed(stage, sidecar, taskId=seen.task_id)
        assert find((await stage.journalled(sidecar, seen.task_id))["history"], "text") == [
            "thinking",
            "which?",
            "go",
        ]
    await stage.verify()


async def test_an_agent_without_gettask_completes_when_its_stream_closes(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), chunk("a", append=False), chunk("b")),
        GetTask=answer(error=NO_METHOD),
    )
    async with RawAgent(play) as agent:
        seen = await streamed(stage, await started(stage, agent))
        assert (seen.state, seen.text) == (COMPLETED, "ab")
        assert play.asked.count("SendStreamingMessage") == 1


@shares_processes
async def test_an_error_in_the_middle_of_a_stream_fails_the_task_once(shared):
    async def fails(exchange):
        await exchange.head()
        await exchange.event(task(WORKING))
        await exchange.event(error={"code": -32603, "message": "out of credit"})
        await exchange.end()

    play = Play(SendStreamingMessage=fails)
    stage, _, sidecar = await shared.scripted(play)
    seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
    await seen.answered()
    assert seen.rpc_error == {"code": -32603, "message": "out of credit"}
    failed = (await stage.journalled(sidecar, seen.task_id))["status"]
    assert (failed["state"], "out of credit" in all_text(failed)) == (FAILED, True)
    assert play.asked.count("SendStreamingMessage") == 1


async def test_a_call_returns_where_the_agent_sends_its_result_and_never_ends_the_task(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), chunk("all", append=False, last=True)), GetTask=stored(WORKING)
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        answered, seen = await asyncio.gather(
            stage.rpc(sidecar, "SendMessage", message("go")), streamed(stage, sidecar)
        )
        assert (answered["task"]["status"]["state"], all_text(answered["task"]["artifacts"])) == (WORKING, "all")
        assert (seen.state, seen.text, seen.rpc_error) == (WORKING, "all", None)
        subscriber = stage.subscribe(sidecar, seen.task_id)
        await wait_for(lambda: subscriber.frames)
        play.parts["GetTask"] = stored()
        await subscriber.ended()
        assert subscriber.completed
        assert len(play.sent) == 2
    await stage.verify()


async def test_a_blocking_call_returns_there_also_if_its_task_gets_another_id(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), chunk("all", append=False, last=True)), GetTask=stored(WORKING)
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        first, second = [(await stage.rpc(sidecar, "SendMessage", message(text)))["task"] for text in "ab"]
        assert first["id"] != second["id"]
        assert (second["status"]["state"], all_text(second["artifacts"])) == (WORKING, "all")


@pytest.mark.parametrize("keeps_tasks", [True, False])
async def test_a_stream_ends_where_the_agents_ends_with_a_request_for_credentials(stage, keeps_tasks):
    asks = "TASK_STATE_AUTH_REQUIRED"
    play = Play(
        SendStreamingMessage=stream(task(WORKING), status(asks)),
        GetTask=stored(asks) if keeps_tasks else answer(error=NO_METHOD),
    )
    async with RawAgent(play) as agent:
        seen = await streamed(stage, await started(stage, agent))
        assert (seen.state, seen.rpc_error, len(play.sent)) == (asks, None, 1)
    await stage.verify()
