"""Results that an agent sends late, in pieces or only in its stored Task reach the client; nothing runs twice."""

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


def rpc(params):
    return {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}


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


async def test_history_and_metadata_of_the_stored_task_survive_a_restart_and_stay_out_of_the_stream(stage):
    notes = [{"messageId": f"n{n}", "role": "ROLE_AGENT", "parts": [{"data": {"event": n}}]} for n in range(6)]
    history = [message("go", messageId="mine")["message"], *notes]
    play = Play(
        SendStreamingMessage=stream(task(SUBMITTED), status(COMPLETED)),
        GetTask=stored(artifacts=RESULT, history=history, metadata={"event": "x"}),
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        seen = await streamed(stage, sidecar, messageId="mine")
        assert [next(iter(frame.event)) for frame in seen.frames] == ["task", "artifactUpdate", "statusUpdate"]
        assert seen.text == "the result"
        sidecar.kill()
        done = await stage.task(await started(stage, agent), seen.task_id)
        assert [each["messageId"] for each in done["history"]] == [each["messageId"] for each in history]
        assert (done["artifacts"], done["metadata"]) == (RESULT, {"event": "x"})
    await stage.verify()


async def test_a_result_that_is_stored_after_the_end_was_announced_is_waited_for(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), status(COMPLETED)),
        GetTask=in_turn(stored(WORKING), answer(error={"code": -32603}), stored(artifacts=RESULT)),
    )
    async with RawAgent(play) as agent:
        seen = await streamed(stage, await started(stage, agent))
        assert (seen.state, seen.text) == (COMPLETED, "the result")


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
        assert (seen.state, seen.said, seen.text) == (INPUT_REQUIRED, ["which?"], "the result")
        play.parts["GetTask"] = stored()
        await streamed(stage, sidecar, taskId=seen.task_id)
        assert find((await stage.task(sidecar, seen.task_id))["history"], "text") == ["thinking", "which?", "go"]
    await stage.verify()


async def test_an_agent_without_gettask_completes_when_its_stream_closes(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), chunk("a"), chunk("b")), GetTask=answer(error=NO_METHOD)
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
    seen = await streamed(stage, sidecar)
    assert seen.state == FAILED
    assert "out of credit" in seen.said[-1]
    assert play.asked.count("SendStreamingMessage") == 1


async def empty_and_broken(exchange):
    await exchange.head()
    exchange.writer.close()


async def not_implemented(exchange):
    await exchange.answer(b"NotImplementedError", 500, "text/plain")


@pytest.mark.parametrize(
    "broken",
    [stream(), empty_and_broken, answer(error=NO_METHOD), not_implemented],
    ids=["empty", "cut off", "no method", "not implemented"],
)
async def test_a_blocking_call_works_where_declared_streaming_does_not(stage, broken):
    play = Play(SendStreamingMessage=broken, SendMessage=answer(task(COMPLETED, artifacts=RESULT)))
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        for _ in range(2):
            assert (await stage.rpc(sidecar, "SendMessage", message("go")))["task"]["artifacts"] == RESULT
        sends = [method for method in play.asked if method.startswith("Send")]
        assert sends == ["SendStreamingMessage", "SendMessage", "SendMessage"]
    await stage.verify()


async def invents_the_task(exchange):
    made_up = [{"artifactId": "m", "parts": [{"text": "made up"}]}]
    await answer(task(COMPLETED, artifacts=made_up)["task"] | {"id": exchange.rpc["params"]["id"]})(exchange)


@pytest.mark.parametrize(
    "get_task",
    [invents_the_task, answer(error={"code": -32603, "message": "Task not found"})],
    ids=["invented task", "another code"],
)
async def test_a_server_without_an_sdk_gets_the_clients_blocking_call(stage, get_task):
    own_format = stream({"taskId": "t", "message": {"role": "agent", "content": "Let me see."}}, end=False)
    play = Play(
        SendStreamingMessage=own_format, SendMessage=answer(task(COMPLETED, artifacts=RESULT)), GetTask=get_task
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        for _ in range(2):
            assert (await stage.rpc(sidecar, "SendMessage", message("go")))["task"]["artifacts"] == RESULT
        assert play.asked == ["GetTask", "SendMessage", "SendMessage"]
    await stage.verify()


async def test_a_probe_at_a_wrong_path_does_not_replace_the_blocking_call(stage):
    play = Play(SendMessage=answer(task(COMPLETED, artifacts=RESULT)))

    async def at_the_root(exchange):
        if exchange.path == "/":
            return await play(exchange)
        await exchange.head(404, "text/plain")
        return await exchange.end()

    async with RawAgent(at_the_root) as agent:
        sidecar = await started(stage, agent)
        assert (await stage.rpc(sidecar, "SendMessage", message("go")))["task"]["artifacts"] == RESULT
        assert [each for each in play.asked if each.startswith("Send")] == ["SendMessage"]
    await stage.verify()


async def test_work_behind_an_empty_stream_is_found_and_not_sent_again(stage):
    params = message("go")
    done = task(COMPLETED, artifacts=RESULT, history=[params["message"]])["task"]
    play = Play(SendStreamingMessage=stream(), ListTasks=answer({"tasks": [done]}), GetTask=answer(done))
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        assert (await stage.rpc(sidecar, "SendMessage", params))["task"]["artifacts"] == RESULT
        assert "SendMessage" not in play.asked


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


@pytest.mark.parametrize(("probe", "served"), [(-32001, True), (-32009, False)])
async def test_a_call_without_a_version_is_served_if_the_agent_would_serve_it(stage, probe, served):
    play = Play(
        SendStreamingMessage=stream(task(COMPLETED, artifacts=RESULT)), GetTask=answer(error={"code": probe})
    )
    async with RawAgent(play) as agent:
        await started(stage, agent)
        gateway = stage.gateway()
        await stage.ready()
        body = rpc(message("go"))
        answered = (await stage.web.post(gateway.url + "/rpc", json=body, timeout=30)).json()
        if served:
            assert answered["result"]["task"]["artifacts"] == RESULT
            assert await stage.task_ids() == [answered["result"]["task"]["id"]]
        else:
            assert (answered["error"]["code"], play.sent) == (-32009, [])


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


async def bare_500(exchange):
    await exchange.answer(b"Internal Server Error", 500, "text/plain")


@pytest.mark.parametrize("first", [bare_500, stream(task(WORKING), status(COMPLETED))], ids=["500", "no GetTask"])
async def test_a_stream_that_may_have_done_the_work_is_not_repeated_but_later_calls_avoid_it(stage, first):
    done = answer(task(COMPLETED, artifacts=RESULT))
    play = Play(SendStreamingMessage=first, SendMessage=done, GetTask=answer(error=NO_METHOD))
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        await stage.web.post(sidecar.url + "/rpc?A2A-Version=1.0", json=rpc(message("go")), timeout=30)
        assert len(play.sent) == 1
        assert (await stage.rpc(sidecar, "SendMessage", message("go")))["task"]["artifacts"] == RESULT


async def test_an_error_of_the_work_is_not_taken_for_missing_streaming(stage):
    play = Play(
        SendStreamingMessage=answer(error={"code": -32603, "message": "NotImplementedError: export to PDF"})
    )
    async with RawAgent(play) as agent:
        answered = await stage.rpc(await started(stage, agent), "SendMessage", message("go"))
        assert (answered["error"]["code"], len(play.sent)) == (-32603, 1)
