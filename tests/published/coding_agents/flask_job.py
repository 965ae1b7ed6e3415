"""Three turns on Flask's source: set it up and test it; change it and try a server; commit and push."""

import json
import re
import secrets
import shutil
import sys

from tests.frameworks.environments import cached, install, uv_program
from tests.published.coding_agents.defaults import script
from tests.published.coding_agents.models import Answer
from tests.published.coding_agents.task import Job
from tests.published.python_suites import source_of

TURNS = {
    "Set the project up, and run its tests.": ("ls", "readme", "venv", "test", "delegate", "ready"),
    "Reword the error, and try it in a server.": ("read", "edit", "note", "serve", "get", "stop", "changed"),
    "Test it again, commit and push.": ("retest", "diff", "commit", "log", "push", "status", "pushed"),
}
WHEELS = (
    "blinker==1.9.0", "click==8.1.8", "flit_core==3.12.0", "iniconfig==2.1.0", "itsdangerous==2.2.0",
    "jinja2==3.1.6", "markupsafe==3.0.3", "packaging==25.0", "pluggy==1.6.0", "pytest==8.3.5", "werkzeug==3.1.9",
)  # fmt: skip
FILE, OLD, NEW = "src/flask/globals.py", "Working outside of request context.", "There is no request context."
NOTE, PERSONS_LINE = "Reworded an error.", "A person has added this.\n"
ERRAND = "Count the lines of the package."
EXPECTED = {"test": "passed", "retest": "passed", "get": "status 200", "diff": NEW, "push": "main -> main"}
"""What the model must be shown of some steps."""
_NO_PROCESS = "99999999"
_TESTS = ".venv/bin/pytest -q tests/test_config.py tests/test_json.py"
_PATCH = f"*** Begin Patch\n*** Update File: {FILE}\n@@\n-{OLD}\n+{NEW}\n*** End Patch"


def materials():
    """Returns Flask's source, a directory with the wheels that it needs, and their installer."""
    pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", *WHEELS, "-d"]
    wheels = cached("flask_wheels", repr((WHEELS, sys.version_info[:2])).encode(), lambda at: install(*pip, at))
    return source_of("flask"), wheels, uv_program()


class FlaskJob(Job):
    """The session's repository, and its model.

    Attributes:
        complaints: what the model has missed in its prompts.
    """

    def __init__(self, kind, directory, port):
        self._kind, self._port, self.complaints = kind, port, []
        self._source, self._wheels, self._uv = materials()
        super().__init__("session", directory / "work", directory / "remote", "")

    def _fill(self):
        shutil.copytree(self._source, self.workspace, dirs_exist_ok=True)
        (self.workspace / ".gitignore").write_text(".venv/\n__pycache__/\n")

    def edit_as_person(self, name):
        with (self.workspace / name).open("a") as file:
            file.write(PERSONS_LINE)

    def reply(self, agent, request, results):
        """Answers with the step after the last one in the request, in new words."""
        text = json.dumps(request)
        if not (prompts := [each for each in TURNS if each in text]):
            end = ("complete_task", {"result": {"response": "Many."}}) if self._kind == "gemini" else ()
            order = end if results else agent.order("shell", command="wc -l src/flask/*.py")
            return self._say("counted" if results else "count", order)
        steps = [*TURNS[prompts[-1]]]
        if self._kind == "codex" and "delegate" in steps:
            steps.insert(-1, "wait")
        done = [each for each in steps[:-1] if f"Next comes {each}," in text]
        if done and EXPECTED.get(done[-1], "") not in results[-1]:
            self.complaints.append(f"the result of {done[-1]} is {results[-1][-400:]}")
        if not all(f"Next comes {TURNS[each][-1]}," in text for each in [*TURNS][: [*TURNS].index(prompts[-1])]):
            self.complaints.append("the conversation is forgotten")
        step, shown = steps[len(done)], "".join(results)
        if step == steps[-1]:
            return self._say(step, (), *re.findall(r"HEAD is (\w{40})", shown)[-1:])
        return self._say(step, self._order(agent, step, shown))

    def _say(self, step, order, commit=""):
        self.paid.append(step)
        return Answer(secrets.token_hex(12), f"Next comes {step}, says {secrets.token_hex(4)}{commit}.", *order)

    def _order(self, agent, step, shown):
        def last(pattern):
            return [_NO_PROCESS, *re.findall(pattern, shown)][-1]

        serve = f".venv/bin/flask --app tests/test_apps/helloworld/hello.py run --port {self._port}"
        get = f"curl -sf -w ' status %{{http_code}}' 127.0.0.1:{self._port}"
        own = {
            "claude": {
                "delegate": ("Agent", {"description": "Count", "prompt": ERRAND, "run_in_background": False}),
                "serve": ("Bash", {"command": serve, "run_in_background": True}),
                "stop": ("TaskStop", {"task_id": last(r"with ID: (\w+)")}),
            },
            "codex": {
                "delegate": (
                    "collaboration.spawn_agent",
                    {"task_name": "count", "message": ERRAND, "fork_turns": "none"},
                ),
                "wait": ("collaboration.wait_agent", {}),
                "edit": script("apply_patch", _PATCH),
                "serve": script("exec_command", {"cmd": serve, "yield_time_ms": 1000}),
                "stop": script("write_stdin", {"session_id": int(last(r"session_id\W+(\d+)")), "chars": "\x03"}),
            },
            "gemini": {
                "delegate": ("invoke_agent", {"agent_name": "generalist", "prompt": ERRAND}),
                "serve": ("run_shell_command", {"command": serve, "is_background": True}),
                "stop": ("run_shell_command", {"command": "kill -- -" + last(r"\(PID: (\d+)")}),
            },
        }[self._kind]
        commands = {
            "ls": "ls -la",
            "venv": f"{self._uv} venv -p {sys.executable} && "
            f"{self._uv} pip install --no-index -f {self._wheels} -e . pytest",
            "test": _TESTS,
            "note": f"echo '{NOTE}' >> CHANGES.rst",
            "get": f"for try in 1 2 3 4 5 6 7 8; do {get} && break; sleep 1; done",
            "retest": _TESTS,
            "diff": "git --no-pager diff",
            "commit": "git commit -am 'Reword an error'",
            "log": "git --no-pager log -1 --format='HEAD is %H of %cd'",
            "push": "git push origin main",
            "status": "git status",
        }
        if step in own or step in commands:
            return own.get(step) or agent.order("shell", command=commands[step])
        path = self.workspace / ("README.md" if step == "readme" else FILE)
        return agent.order("edit" if step == "edit" else "read", path=path, old=OLD, new=NEW)

    def faults_after(self, turn, shown):
        """Returns what is wrong after a turn, counted from 1. ``shown`` is its task as the client gets it."""
        head, counts = self._git("rev-parse", "HEAD"), self.counts()
        wanted = {name: (self._source / name).read_text() for name in ("README.md", "CHANGES.rst", FILE)}
        wanted["README.md"] += PERSONS_LINE * (turn - 1)
        if turn > 1:
            wanted |= {"CHANGES.rst": f"{wanted['CHANGES.rst']}{NOTE}\n", FILE: wanted[FILE].replace(OLD, NEW)}
        changed = {*self._git("status", "--porcelain").split()[1::2]}
        checks = {
            **{f"{name} differs": (self.workspace / name).read_text() == text for name, text in wanted.items()},
            f"the changed files are {changed}": changed == ({*wanted} if turn == 2 else set()),
            f"there are {counts}": counts["commits"] == counts["pushes"] == (turn == 3),
            "the remote has another commit": self._git("-C", self._remote, "rev-parse", "main") == head,
            "the answer names another commit": turn < 3 or head in shown,
        }
        return [*dict.fromkeys(self.complaints), *(fault for fault, holds in checks.items() if not holds)]
