"""Under ``dhp-sidecar run -- COMMAND``, an unmodified agent gets a new system prompt at each step of a task."""

import asyncio
import shutil
import threading
from contextlib import closing
from dataclasses import replace

import pytest

from sidecar.testing.processes import wait_for
from sidecar.testing.stage import Stage
from tests.frameworks import wire
from tests.frameworks.catalog import AGENTS, LAUNCHED, frameworks
from tests.frameworks.fake_model import REFERENCE, REPORT, TOOLS, Moment
from tests.frameworks.launched import Launched
from tests.frameworks.wire import TIMEOUT_S, answer, state


def edit(directories, old, new):
    for file in (each for directory in directories for each in directory.glob("*.[pm][yj]*")):
        file.write_text(file.read_text().replace(old, new))


@pytest.mark.matrix
@pytest.mark.timeout(900)
@frameworks(among=LAUNCHED)
async def test_a_deploy_repeats_no_effect_and_needs_no_review(framework, model, tmp_path, record_property):
    code, prompt, paid = shutil.copytree(AGENTS, tmp_path / "code"), "You write reports.", []
    arguments = tuple(each.replace(str(AGENTS), str(code)) for each in framework.arguments)
    async with Stage(tmp_path) as stage:
        with closing(
            Launched(replace(framework, arguments=arguments), model, stage, PYTHONPATH=str(code))
        ) as launched:
            for step in range(1, len(TOOLS)):
                await launched.ready()
                model.reset()
                reached, released = threading.Event(), threading.Event()

                def hold(moment, _call, at=Moment(step, 0), reached=reached, released=released):  # noqa: B008
                    if moment == at:
                        reached.set()
                        released.wait(TIMEOUT_S)

                model.hook = hold
                url, text = launched.url + framework.base_path, f"my name is Ada, {REPORT}"
                turn = asyncio.ensure_future(wire.converse(url, framework.version, "stream", text))
                await wait_for(reached.is_set, TIMEOUT_S)
                edit([code, tmp_path / "run"], prompt, prompt := f"You write reports in style {step}.")
                launched.kill(whole=False)
                released.set()
                result = (await turn).stored

                assert state(result) == "completed"
                [invoice] = model.invoices
                assert set(REFERENCE.findall(answer(result))) == {REFERENCE.search(invoice)[0]}
                assert len(model.calls) == len(TOOLS)
                paid.append(len(model.calls))
            assert not launched.logged("needs review")
    record_property("row", {"framework": framework.name, "deploys": len(paid), "paid calls": sum(paid)})
