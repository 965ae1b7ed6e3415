"""Act 8: an unmodified coding agent is killed, and a standby with an empty directory makes its commit."""

from __future__ import annotations

import shutil
import threading
from pathlib import Path
from typing import Final

from examples.demo.cast import Cast, Side
from examples.demo.client import Seen
from examples.demo.coding_model import STEPS, CodingModel, create_repository, git
from examples.demo.ledger import read_journal
from examples.demo.stage import Stage
from examples.demo.takeover import Piece, Scene, play
from sidecar.testing import free_port

TITLE: Final = "Act 8 — coder: an unmodified coding agent is killed after it has edited a git repository"
STORY: Final = (
    "The standby's directory is empty. It gets the files from the journal, and goes on to the one commit."
)
TEXT: Final = ""  # its artifact has no name
KILLED_AFTER: Final = 5
CALL_S: Final = 0.3


def start_model() -> CodingModel:
    """Serves the stand-in for the model from a thread, until the demo ends."""
    model = CodingModel(("127.0.0.1", 0), CALL_S)
    threading.Thread(target=model.serve_forever, daemon=True).start()
    return model


def cast(stage: Stage, *, model: CodingModel) -> Cast:
    """Starts two coders, each with a directory of its own."""
    first, second = (_side(stage, letter, model) for letter in "AB")
    return Cast((first, second))


def _repository(stage: Stage, letter: str) -> Path:
    return stage.directory / f"repository-{letter}"


def _side(stage: Stage, letter: str, model: CodingModel) -> Side:
    port, directory = free_port(), _repository(stage, letter)
    settings = directory.with_suffix(".toml")  # keeps the demo out of the user's own state directory
    settings.write_text(f"[workspace]\nstate_directory = '{directory}.state'\n", encoding="utf-8")
    options = [
        f"--workspace={directory}",
        f"--config={settings}",
        f"--record-port={port}",
        f"--record=openai=http://127.0.0.1:{model.server_port}/v1",
    ]
    variables = {"OPENAI_BASE_URL": f"http://127.0.0.1:{port}/openai"}
    agent = stage.agent(f"coder agent {letter}", "coder", "--directory", str(directory), variables=variables)
    return Side(letter, agent, stage.sidecar(f"coder sidecar {letter}", "coder", agent, more=options))


async def run(scene: Scene, *, model: CodingModel) -> None:
    """Runs the act."""
    begun, finished = (_repository(scene.stage, letter) for letter in "AB")

    async def before() -> None:
        shutil.rmtree(begun, ignore_errors=True)
        create_repository(begun)
        model.calls.clear()

    def step(seen: Seen) -> int:
        return seen.texts.get(TEXT, "").count("\n")

    def progress(seen: Seen) -> None:
        scene.display.progress(step(seen), len(STEPS), "steps", seen.texts.get(TEXT, ""))

    await play(scene, Piece("Add two functions.", lambda seen: step(seen) >= KILLED_AFTER, progress, before))
    act, calls, has_files = scene.act, model.calls.total(), (finished / ".git").is_dir()
    commits = git(finished, "log", "--format=%s").splitlines()[:-1] if has_files else []
    added = git(finished, "diff", "--unified=0", "HEAD~", "--", "*.sh").splitlines() if commits else []
    lines = sorted(line[1:] for line in added if line.startswith("+") and not line.startswith("+++"))
    asked = sorted(arguments["text"].rstrip() for _, tool, arguments in STEPS if tool == "append")
    act.facts |= {"calls": calls, "commits": len(commits)}
    act.check(
        "the standby's files have each edit once", scene.seen.completed and lines == asked, f"{len(lines)} lines"
    )
    act.check(
        "there is one new commit, and nothing is left uncommitted",
        len(commits) == 1 and not git(finished, "status", "--short"),
        ", ".join(commits) or "no commit",
    )
    act.check("no model call was paid twice", calls == len(STEPS), f"model calls: {calls} for {len(STEPS)} steps")
    await read_journal(scene)
