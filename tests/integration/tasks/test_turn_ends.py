"""A turn's result depends neither on simultaneous clients, nor on other tasks, nor on a guess."""

import asyncio
import signal
import socket
import sys

import pytest

from bridge.a2a.protocol.extension import UNREAD
from bridge.calls.services.children import PARENT_HEADER, Parent
from tests.integration.ops.test_admin_commands import order
from tests.integration.support.off_spec import all_text, find
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import (
    CANCELED,
    COMPLETED,
    FAILED,
    INPUT_REQUIRED,
    NOT_FOUND,
    WORKING,
    Play,
    answer,
    chunk,
    in_turn,
    status,
    stream,
    task,
)
from tests.integration.support.stage import message, wait_for

NO_METHOD = {"code": -32601, "message": "Method not found"}
ASKS = stream(task(WORKING), status(INPUT_REQUIRED, "which?"))


def artifact(text):
    return {"artifactId": text, "parts": [{"text": text}]}


def whole(text):
    return chunk("", append=False, last=True, artifact=artifact(text))


async def started(stage, agent, **options):
    sidecar = stage.sidecar(agent.url, **options)
    await stage.ready()
    return sidecar


async def reply_to(stage, sidecar, method, params):
    """Returns the error code that a sender gets, or None if it gets the completed task."""
    if method == "SendMessage":
        reply = await stage.rpc(sidecar, method, params)
        assert "error" in reply or reply["task"]["status"]["state"] == COMPLETED
        return reply.get("error", {}).get("code")
    seen = stage.stream(sidecar, method, params)
    await seen.answered()
    assert seen.rpc_error or seen.state == COMPLETED
    return (seen.rpc_error or {}).get("code")


@pytest.mark.parametrize("method", ["SendMessage", "SendStreamingMessage"])
@pytest.mark.parametrize("apart", [False, True], ids=["together", "while the agent is silent"])
@pytest.mark.sampled
async def test_of_several_answers_one_becomes_the_result_and_the_others_are_refused(stage, method, apart):
    others_refused = asyncio.Event()

    async def echoes(exchange):
        await others_refused.wait()
        await stream(whole(all_text(exchange.rpc["params"]["message"])), status(COMPLETED), pause_s=0.1)(exchange)

    play = Play(SendStreamingMessage=in_turn(ASKS, echoes))
    async with RawAgent(play) as agent:
        sidecar, other = stage.sidecar(agent.url), stage.sidecar(agent.url)
        await stage.ready()
        task_id = (await stage.outcome(sidecar, message("go")))["id"]
        calls = []
        for at, text in ((sidecar, "red"), (other, "blue"), (sidecar, "red"), (other, "green")):
            calls.append((text, asyncio.ensure_future(reply_to(stage, at, method, message(text, taskId=task_id)))))
            if apart:
                await wait_for(lambda: len(play.sent) == 2)
        await wait_for(lambda: sum(call.done() for _, call in calls) == 3)
        (accepted,) = [text for text, call in calls if not call.done()]
        others_refused.set()
        assert sorted([await call or 0 for _, call in calls]) == [-32004, -32004, -32004, 0]
        done = await stage.task(sidecar, task_id)
        assert (done["status"]["state"], all_text(done["artifacts"])) == (COMPLETED, accepted)
        assert find(done["history"], "text") == ["which?", accepted]
        assert len(play.sent) == 2
    await stage.verify()


@pytest.mark.parametrize("fate", ["silence", "broken connection", "late refusal"])
@pytest.mark.sampled
async def test_a_message_that_is_passed_on_as_the_turn_ends_is_not_taken_for_accepted(stage, fate):
    passed_on = asyncio.Event()

    async def ends_on_arrival(exchange):
        await exchange.head()
        await exchange.event(whole("red"))
        await passed_on.wait()
        await exchange.event(status(COMPLETED))
        await exchange.end()

    async def never_uses_it(exchange):
        passed_on.set()
        if fate == "broken connection":
            exchange.reset()
            return
        await asyncio.sleep(60 if fate == "silence" else 1.5)
        await answer(error={"code": -32004, "message": "ended"})(exchange)

    play = Play(SendStreamingMessage=in_turn(ASKS, ends_on_arrival, never_uses_it))
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        task_id = (await stage.outcome(sidecar, message("go")))["id"]
        first = stage.stream(sidecar, "SendStreamingMessage", message("red", taskId=task_id))
        await wait_for(lambda: first.texts)
        assert await reply_to(stage, sidecar, "SendMessage", message("blue", taskId=task_id)) == -32004
        await first.ended()
        done = await stage.task(sidecar, task_id)
        assert (first.state, find(done["history"], "text")) == (COMPLETED, ["which?", "red"])
    await stage.verify()


async def test_the_stored_task_is_read_however_many_tasks_came_before(stage):
    play = Play(
        SendStreamingMessage=stream(task(WORKING), whole("a"), status(COMPLETED)),
        GetTask=answer(task(COMPLETED, artifacts=[artifact("a")])["task"]),
    )

    async def results(count):
        replies = await asyncio.gather(*(stage.outcome(sidecar, message("go")) for _ in range(count)))
        return {all_text(each["artifacts"]) for each in replies}

    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        assert await results(130) == {"a"}
        assert play.asked.count("GetTask") >= 130
        play.parts["GetTask"] = answer(task(COMPLETED, artifacts=[artifact("a"), artifact("b")])["task"])
        assert await results(30) == {"ab"}


async def test_an_agent_that_streams_everything_is_asked_only_after_a_stream_without_a_result(stage):
    full, empty = stream(task(WORKING), whole("a"), status(COMPLETED)), stream(task(WORKING), status(COMPLETED))
    play = Play(
        SendStreamingMessage=in_turn(full, empty),
        GetTask=answer(task(COMPLETED, artifacts=[artifact("b")])["task"]),
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent, agent__streams_everything=True)
        for result in "ab":
            assert all_text((await stage.outcome(sidecar, message("go")))["artifacts"]) == result


def then_exits(*texts):
    """Closes the stream cleanly and then its connection, as a process does that shuts down."""

    async def script(exchange):
        await stream(task(WORKING), *map(whole, texts))(exchange)
        exchange.writer.close()

    return script


@pytest.mark.parametrize("get_task", [{}, {"GetTask": answer(error=NO_METHOD)}], ids=["forgot", "no GetTask"])
@pytest.mark.parametrize(
    ("runs", "result"),
    [
        ([then_exits("a"), stream(task(WORKING), *map(whole, "ab"), status(COMPLETED))], "ab"),
        (
            [then_exits("a"), then_exits("a", "b"), stream(task(WORKING), *map(whole, "abc"), status(COMPLETED))],
            "abc",
        ),
        ([then_exits("a"), then_exits("a")], "a"),
        ([stream(task(WORKING), whole("a"))], "a"),
    ],
    ids=["restarted", "restarted twice", "always ends so", "has lived"],
)
@pytest.mark.sampled
async def test_a_clean_close_completes_a_task_only_with_proof(stage, runs, result, get_task):
    play = Play(SendStreamingMessage=in_turn(*runs), **get_task)
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await seen.ended()
        done = await stage.task(sidecar, seen.task_id)
        assert (done["status"]["state"], all_text(done["artifacts"]), len(play.sent)) == (
            COMPLETED,
            result,
            len(runs),
        )
    await stage.verify()


async def test_a_clean_close_without_proof_fails_a_task_that_may_not_run_again(stage):
    async with RawAgent(Play(SendStreamingMessage=then_exits("a"))) as agent:
        sidecar = await started(stage, agent, takeover__attempts_max=1)
        assert (await stage.outcome(sidecar, message("go")))["status"]["state"] == FAILED


async def proxied(exchange):
    await exchange.head(Via="1.1 proxy")
    for event in (task(WORKING), whole("a")):
        await exchange.event(event)
    await exchange.end()


@pytest.mark.parametrize(("declared", "state", "runs"), [(False, WORKING, 2), (True, COMPLETED, 1)])
async def test_behind_a_proxy_only_the_operator_can_vouch_for_a_clean_close(stage, declared, state, runs):
    play = Play(SendStreamingMessage=proxied)
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent, agent__omits_terminal_status=declared)
        done = await stage.outcome(sidecar, message("go"))
        assert (done["status"]["state"], all_text(done["artifacts"]), len(play.sent)) == (state, "a", runs)
        if not declared:
            await wait_for(lambda: stage.metric(sidecar, "reviews"))
    await stage.verify()


@pytest.mark.parametrize("restart_s", [0, pytest.param(7, marks=pytest.mark.matrix)])
async def test_two_unnoticed_restarts_at_the_same_point_do_not_complete_a_task(stage, restart_s):
    """As under a process manager, the socket outlives each worker, so that no connection is ever refused."""

    async def supervise(listener):
        for texts in ("a", "a", "ab"):
            command = ("-m", "tests.integration.support.worker_agent", str(listener.fileno()), texts)
            worker = await asyncio.create_subprocess_exec(sys.executable, *command, pass_fds=[listener.fileno()])
            try:
                await worker.wait()
                await asyncio.sleep(restart_s)
            finally:
                if worker.returncode is None:
                    worker.kill()
                    await worker.wait()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        supervisor = asyncio.ensure_future(supervise(listener))
        try:
            sidecar = stage.sidecar(f"http://127.0.0.1:{listener.getsockname()[1]}")
            await stage.ready()
            done = await stage.outcome(sidecar, message("go"))
        finally:
            supervisor.cancel()
            await asyncio.wait([supervisor])
    assert (done["status"]["state"], all_text(done["artifacts"])) == (COMPLETED, "ab")
    await stage.verify()


async def test_a_canceled_rerun_adds_no_message_to_the_history_that_its_stream_lacked(stage):
    one, two, three = (status(WORKING, each) for each in "123")
    history = [each["statusUpdate"]["status"]["message"] for each in (one, two, three)]
    play = Play(
        SendStreamingMessage=in_turn(stream(task(WORKING), one), stream(task(WORKING), one, two, end=False)),
        CancelTask=answer(task(CANCELED, history=history)["task"]),
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await wait_for(lambda: "2" in seen.said)
        await stage.rpc(sidecar, "CancelTask", {"id": seen.task_id})
        await seen.ended()
        canceled = await stage.journalled(sidecar, seen.task_id)
    assert (
        all_text([each for each in canceled["history"] if each["role"] == "ROLE_AGENT"])
        == "".join(seen.said)
        == "12"
    )


STREAMS_A = stream(task(WORKING), whole("a"), status(COMPLETED))
STORES_AB = answer(task(COMPLETED, artifacts=[artifact("a"), artifact("b")])["task"])


FAILS, LAGS = answer(error={"code": -32603}), answer(task(WORKING)["task"])


@pytest.mark.parametrize(
    ("sent", "read"),
    [(STREAMS_A, FAILS), (STREAMS_A, LAGS), (stream(task(COMPLETED)), FAILS)],
    ids=["an error", "a store that lags", "only the end"],
)
@pytest.mark.sampled
async def test_a_task_completes_only_when_its_stored_task_has_been_read(stage, sent, read):
    play = Play(SendStreamingMessage=sent, GetTask=read)
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await wait_for(lambda: play.asked.count("GetTask") > 6)
        assert seen.state in ("", WORKING)
        play.parts["GetTask"] = STORES_AB
        await seen.ended()
        stored = all_text((await stage.journalled(sidecar, seen.task_id))["artifacts"])
        assert (seen.state, stored, len(play.sent)) == (COMPLETED, "ab", 1)
    await stage.verify()


async def test_an_agent_that_has_shown_a_result_is_waited_for_when_it_denies_the_next(stage):
    denies = answer(error=NOT_FOUND)
    play = Play(SendStreamingMessage=STREAMS_A, GetTask=in_turn(STORES_AB, *[denies] * 6, STORES_AB))
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent)
        for _ in range(2):
            assert all_text((await stage.outcome(sidecar, message("go")))["artifacts"]) == "ab"


@pytest.mark.matrix
async def test_a_large_output_is_compared_with_the_stored_task_too(stage):
    large = {"artifactId": "a", "parts": [{"text": "x" * (9 << 20)}]}
    play = Play(
        SendStreamingMessage=stream(task(WORKING), chunk("", append=False, artifact=large), status(COMPLETED)),
        GetTask=answer(task(COMPLETED, artifacts=[large, artifact("b")])["task"]),
    )
    async with RawAgent(play) as agent:
        sidecar = await started(stage, agent, memory__bytes_max="32MiB")
        done = await stage.outcome(sidecar, message("go"))
        assert [each["artifactId"] for each in done["artifacts"]] == ["a", "b"]


async def test_an_agent_without_a_store_completes_although_it_closes_its_connections(stage):
    async def closes(exchange):
        await STREAMS_A(exchange)
        exchange.writer.close()

    async with RawAgent(Play(SendStreamingMessage=closes)) as agent:
        done = await stage.outcome(await started(stage, agent), message("go"))
        assert (done["status"]["state"], all_text(done["artifacts"])) == (COMPLETED, "a")


@pytest.mark.parametrize("has_task", [True, False], ids=["with its Task", "without it"])
@pytest.mark.sampled
async def test_an_agent_that_exits_after_its_last_event_is_waited_for(stage, has_task):
    async def completes_and_exits(exchange):
        agent._server.close()
        await exchange.head(Connection="close")
        for event in (task(WORKING), whole("a"), status(COMPLETED, "done")):
            await exchange.write(b"data: %b\n\n" % exchange.frame(event))
        for connection in agent._connections:
            connection.cancel()

    async with RawAgent(completes_and_exits) as agent:
        sidecar = await started(stage, agent, agent__absent_timeout_s=0.1)
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await wait_for(lambda: [line for line in sidecar.lines() if "stays open until" in line])
    play = Play(**{"GetTask": STORES_AB} if has_task else {})
    async with RawAgent(play, port=int(agent.url.rpartition(":")[2])):
        await seen.ended()
        if not has_task:
            await wait_for(lambda: stage.metric(sidecar, "reviews"))
            assert (seen.state, seen.said) == (WORKING, ["done"])
            assert (await order(stage, sidecar, "review", "accept", seen.task_id))[0] == 0
        done = await stage.task(sidecar, seen.task_id)
        assert (done["status"]["state"], all_text(done["artifacts"])) == (COMPLETED, "ab" if has_task else "a")
        assert (UNREAD in done.get("metadata", {}), play.sent) == (not has_task, [])
    await stage.verify()


@pytest.mark.parametrize("agent_stops", [False, True], ids=["its store lags", "it stops too"])
async def test_a_stop_between_the_last_event_and_the_read_repeats_nothing(stage, agent_stops):
    asked, draining = asyncio.Event(), asyncio.Event()

    async def held(exchange):
        asked.set()
        await draining.wait()
        if agent_stops:
            agent._server.close()
            for connection in agent._connections:
                connection.cancel()
        else:
            await LAGS(exchange)

    play = Play(SendStreamingMessage=STREAMS_A, GetTask=in_turn(held, LAGS, LAGS, STORES_AB))
    other = Play(SendStreamingMessage=STREAMS_A, GetTask=STORES_AB)
    async with RawAgent(play) as agent, RawAgent(other) as other_agent:
        owner, standby = (stage.sidecar(each.url, group="g") for each in (agent, other_agent))
        await stage.ready()
        seen = stage.stream(owner, "SendStreamingMessage", message("go"))
        await wait_for(asked.is_set)
        owner.signal(signal.SIGTERM)
        await wait_for(lambda: stage.reasons(owner))
        draining.set()
        await seen.ended()
        if agent_stops:  # without the hook, nothing shows that another run would be harmless
            await owner.exited()
            assert (await order(stage, standby, "review", "accept", seen.task_id))[0] == 0
        done = await stage.task(standby, seen.task_id)
        assert (done["status"]["state"], all_text(done["artifacts"])) == (COMPLETED, "a" if agent_stops else "ab")
        assert (len(play.sent), other.sent) == (1, [])
    await stage.verify()


async def test_a_parent_gets_its_childs_result_once_the_review_has_accepted_it(stage):
    async with RawAgent(Play(SendStreamingMessage=STREAMS_A, GetTask=LAGS)) as agent:
        sidecar = stage.sidecar(agent.url, agent__progress_limit_s=1)
        await stage.ready()
        of_parent = {PARENT_HEADER: Parent("parent", 1).header()}
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"), **of_parent)

        async def review():
            return seen.frames and (await stage.handoff(seen.task_id)).review

        assert (await wait_for(review))["reason"] == "unread_result"
        assert (await order(stage, sidecar, "review", "accept", seen.task_id))[0] == 0
        await seen.ended()
        assert (seen.state, seen.text) == (COMPLETED, "a")
    await stage.verify()
