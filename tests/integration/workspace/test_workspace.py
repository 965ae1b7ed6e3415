"""A task's files through re-runs, turns and takeovers. The tests act out the agent and its tools."""

from __future__ import annotations

import json
import os
from pathlib import Path

from bridge.a2a.protocol.extension import DISPLACED_FILES, UNSAVED_FILES
from tests.integration.support.busy_agent import gauge_reaches
from tests.integration.support.puppet import command
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import wait_for
from tests.integration.workspace.conftest import append, begin, finish, host, lines, rerun, resolve, review_of

ASKS = "TASK_STATE_INPUT_REQUIRED"


async def test_a_rerun_sees_the_files_that_each_call_saw(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        append(files / "notes", "person")
        append(files / ".env", "KEY=first")
        seen, run = await begin(stage, puppet, sidecar)
        await run.ask("one")
        append(files / "notes", "drawn-a")
        await run.ask("two")
        await run.call("/shop/write", {"append": "served"})
        await run.ask("three")
        append(files / "notes", "unsaved")
        append(files / ".env", "KEY=second")

        run = await rerun(puppet, run)
        assert lines(files) == {"notes": ["person"], ".env": ["KEY=first", "KEY=second"]}
        await run.ask("one")
        append(files / "notes", "drawn-b")
        await run.ask("two")
        assert lines(files)["notes"] == ["person", "drawn-a"]
        await run.call("/shop/write", {"append": "served"})
        assert lines(files)["served"] == ["tool"]
        await run.ask("three")
        append(files / "served", "local")
        await run.ask("four")
        await finish(seen, run)

        assert seen.completed
        assert len(upstream.calls) == 5
        aside = Path(next(json.loads(each)["message"] for each in sidecar.lines() if "go to" in each).split()[-1])
        assert lines(aside) == {"notes": ["person", "drawn-a", "unsaved"], "served": ["tool"]}
        assert not any(b"KEY=" in each.body for each in await stage.journal(seen.task_id))
        await stage.verify()

        shown = await command(stage, "show", seen.task_id)
        assert "+ served" in shown
        steps = json.loads(await command(stage, "show", seen.task_id, "--json"))["files"]
        [step] = [each["step"] for each in steps if each["added"] == ["served"]]
        await command(stage, "files", seen.task_id, str(copy := stage.directory / "copy"), "--step", str(step))
        assert lines(copy) == {"notes": ["person", "drawn-a"], "served": ["tool"]}
        assert (
            "+ served" in (await stage.web.get(f"{sidecar.control}/console/tasks/{seen.task_id}", timeout=30)).text
        )

        port = sidecar.control.rpartition(":")[2]
        assert str(aside) in await command(stage, "erase", seen.task_id, "--yes", "--control-port", port)
        assert lines(aside) == {"notes": ["person", "drawn-a", "unsaved"]}  # never saved
        assert not any(b"served" in (each.body or b"") for each in await stage.journal(seen.task_id))
        await stage.verify()


async def test_a_replayed_read_of_a_file_that_has_other_content_now_causes_a_review(stage, upstream):
    read = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "read", "arguments": ["key"]}}
    async with host(stage, upstream) as (puppet, sidecar, files):
        seen, run = await begin(stage, puppet, sidecar)
        append(files / "key", "first")
        await run.call("/shop/mcp", read)
        run = await rerun(puppet, run)
        append(files / "key", "other")
        await run.call("/shop/mcp", read)
        await run.ask("next")
        assert (await review_of(stage, seen.task_id)).endswith(": key")


async def test_edits_between_turns_are_kept_also_through_a_rerun_of_both_turns(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        seen, run = await begin(stage, puppet, sidecar)
        append(files / "notes", "first")
        await finish(seen, run, ASKS)
        append(files / "notes", "person")
        answered, run = await begin(stage, puppet, sidecar, "go on", taskId=seen.task_id)
        append(files / "notes", "second")
        await run.ask("two")

        run = await rerun(puppet, run)
        assert lines(files) == {}
        append(files / "notes", "first")
        await run.finish(ASKS)
        run = await puppet.next_run()
        assert lines(files) == {"notes": ["first", "person"]}
        append(files / "notes", "second")
        await run.ask("two")
        await finish(answered, run)
        assert (lines(files), len(upstream.calls)) == ({"notes": ["first", "person", "second"]}, 1)


async def test_an_answer_that_names_only_its_context_keeps_the_edits_before_it(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        seen, run = await begin(stage, puppet, sidecar)
        await finish(seen, run, ASKS)
        append(files / "notes", "person")
        puppet.continues = run
        await begin(stage, puppet, sidecar, "go on", contextId=run.task["contextId"])
        append(files / "notes", "second")
        await wait_for(lambda: len(run.streams) == 3)  # the first task has subscribed to the run

        puppet.continues = None
        await (await rerun(puppet, run)).finish(ASKS)
        await puppet.next_run()
        assert lines(files) == {"notes": ["person"]}


async def test_an_answer_waits_for_the_rerun_of_a_task_that_was_interrupted_in_its_directory(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        asking, asker = await begin(stage, puppet, sidecar)
        await finish(asking, asker, ASKS)
        other, lost = await begin(stage, puppet, sidecar, "other")
        append(files / "notes", "other")
        await lost.ask("one")
        answered = stage.send(sidecar, "go on", taskId=asking.task_id)
        await gauge_reaches(stage, sidecar, "queue_resuming", 1)
        async with puppet.server.down():
            del puppet.runs[lost.id]
            await wait_for(lambda: any(f"which task {other.task_id} is using" in each for each in sidecar.lines()))

        run = await puppet.next_run()
        assert (run is asker, lines(files)) == (False, {})
        append(files / "notes", "other")
        await run.ask("one")
        await finish(other, run)
        await finish(answered, await puppet.next_run())
        assert (other.completed, answered.completed, lines(files)) == (True, True, {"notes": ["other"]})


async def test_the_next_task_of_a_conversation_finds_its_files_on_another_host(stage, upstream):
    async with host(stage, upstream) as (first, a, here):
        seen, run = await begin(stage, first, a)
        append(here / "notes", "first")
        await finish(seen, run)
        context = (await stage.task(a, seen.task_id))["contextId"]
        append(here / "edited", "person")
        seen, run = await begin(stage, first, a, contextId=context)
        assert lines(here) == {"notes": ["first"], "edited": ["person"]}
        await finish(seen, run)
        a.kill()

        async with host(stage, upstream, "b") as (second, b, there):
            seen, run = await begin(stage, second, b, contextId=context)
            assert lines(there) == lines(here)
            append(there / "notes", "third")
            await finish(seen, run)
            b.kill()

        append(here / "edited", "again")
        await stage.restart(a)
        await begin(stage, first, a, contextId=context)
        assert lines(here) == {"notes": ["first", "third"], "edited": ["person", "again"]}


async def test_one_directory_serves_one_task_at_a_time_also_across_a_crash(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        first, run = await begin(stage, puppet, sidecar, "first")
        append(files / "notes", "first")
        second = stage.send(sidecar, "second")
        await second.reaches("TASK_STATE_SUBMITTED")
        run = await rerun(puppet, run)
        assert (len(puppet.runs), lines(files)) == (1, {})
        append(files / "notes", "first")
        await finish(first, run)
        run = await puppet.next_run()
        append(files / "notes", "second")
        await finish(second, run)
        assert lines(files) == {"notes": ["first", "second"]}


async def test_a_task_beyond_the_size_limit_goes_on_flagged_and_is_not_run_again_blindly(stage, upstream):
    async with host(stage, upstream, workspace__bytes_max="64KiB") as (puppet, sidecar, files):
        seen, run = await begin(stage, puppet, sidecar)
        append(files / "large", "x" * 100_000)
        assert (await run.ask("one")).status_code == 200
        run.crash()
        assert "workspace.bytes_max" in await review_of(stage, seen.task_id)
        assert (files / "large").exists()

        await resolve(stage, sidecar, seen.task_id, "--done")
        await finish(seen, await puppet.next_run())
        assert (files / "large").exists()
        assert "bytes_max" in (await stage.task(sidecar, seen.task_id))["metadata"][UNSAVED_FILES]["reason"]


async def test_a_sidecar_that_is_killed_in_a_restore_completes_it_after_its_restart(stage, upstream):
    async with host(stage, upstream, failpoints="workspace.restoring=kill:2") as (puppet, sidecar, files):
        for name in "abc":
            append(files / name, "saved")
        seen, run = await begin(stage, puppet, sidecar)
        for name in "abc":
            append(files / name, "unsaved")
        run.crash()
        await sidecar.exited()
        await stage.restart(sidecar)
        run = await puppet.next_run()
        assert lines(files) == dict.fromkeys("abc", ["saved"])  # noqa: RUF024
        displaced = lines(files.parent / "state")
        assert sum(each == ["saved", "unsaved"] for each in displaced.values()) == 3

        await run.ask("one")
        await seen.close()
        sidecar.kill()
        await stage.restart(sidecar)
        append(files / "a", "reattached")
        await run.ask("two")
        run = await rerun(puppet, run)
        await run.ask("one")
        await run.ask("two")
        assert lines(files)["a"] == ["saved", "reattached"]


async def test_an_edit_after_an_agent_of_its_own_has_died_causes_a_review(stage, upstream):
    async with host(stage, upstream) as (puppet, sidecar, files):
        seen, run = await begin(stage, puppet, sidecar)
        await seen.reaches(WORKING)
        await seen.close()
        sidecar.kill()
        run.crash()
        [pulse] = files.parent.glob("state/*/alive")
        await wait_for(
            lambda: (files / "notes").touch() or (files / "notes").stat().st_ctime_ns > pulse.stat().st_mtime_ns
        )
        await stage.restart(sidecar)
        assert (await review_of(stage, seen.task_id)).endswith("after the run had died: notes")


async def test_directories_and_links_have_their_times_again_and_a_new_time_is_no_change(stage, upstream):
    def times() -> dict[Path, int]:
        return {each: each.lstat().st_mtime_ns for each in (files, *files.rglob("*"))}

    def use_temporary_file() -> None:
        (files / "src" / "lock").touch()
        (files / "src" / "lock").unlink()

    async with host(stage, upstream) as (puppet, sidecar, files):
        (files / "src").mkdir()
        (files / "link").symlink_to("src")
        for each in times():
            os.utime(each, (1000, 1000), follow_symlinks=False)
        seen, run = await begin(stage, puppet, sidecar)
        recorded = [times()]
        use_temporary_file()
        await run.ask("one")
        recorded.append(times())
        await run.call("/shop/write", {"append": "src/served"})
        recorded.append(times())
        (files / "link").unlink()

        run = await rerun(puppet, run)
        found = [times()]
        use_temporary_file()
        await run.ask("one")
        found.append(times())
        await run.call("/shop/write", {"append": "src/served"})
        assert [*found, times()] == recorded
        (files / "link").unlink()
        await finish(seen, run)
        assert DISPLACED_FILES not in (await stage.task(sidecar, seen.task_id)).get("metadata", {})
        steps = json.loads(await command(stage, "show", seen.task_id, "--json"))["files"]
        assert {path for each in steps for path in each["added"] + each["changed"]} == {"src/served"}
        assert len(steps) == 3
