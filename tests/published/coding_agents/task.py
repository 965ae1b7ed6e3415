"""A task of 11 model calls: fix a file, test and commit it, file an issue that quotes the hash, and push."""

import os
import re
import secrets
import shutil
import subprocess
import time

from tests.published.coding_agents.models import Answer

STEPS = ("ls", "read", "edit", "append", "test", "commit", "log", "issue", "push", "status", "answer")
PAUSE = ["sleep", "0.31"]
"""The tests, the commit and the push run this, so that a kill can hit them."""
FILES = {
    "hello.txt": "helo\n",
    "NOTES.md": "# Notes\n",
    "docs/guide.md": "# Guide\n",
    "test.sh": f'began=$(date +%N)\n{" ".join(PAUSE)}\ngrep -q hello hello.txt && echo "passed, seed $began"\n',
}
_STATE = {".git", ".codex-a2a"}  # that adapter keeps its database in the workspace
RESULT = {**FILES, "hello.txt": "hello\n", "NOTES.md": "# Notes\nFixed the greeting.\n"}
NAME = re.compile(r"job-\d{4}")
_HASH = re.compile(r"HEAD is ([0-9a-f]{40})")
_DAY_S = 86400


class Job:
    """One conversation's task, with its repository and its remote.

    Attributes:
        name: occurs in its prompt, and is the id of its conversation.
        paid: the step of each call that has reached the model.
        issues: the texts that the tracker has received.
        answers: the model's final answers.
    """

    def __init__(self, name, workspace, remote, tracker):
        self.name, self.workspace, self._remote, self._tracker = name, workspace, remote, tracker
        self.prompt = f"Fix the greeting, test and commit it, file an issue and push. This is {name}."
        self.paid, self.issues, self.answers = [], [], []
        self._create()

    def _fill(self):
        for name, text in FILES.items():
            _write(self.workspace / name, text)

    def _create(self):
        empty(self.workspace)
        self._fill()
        self._git("init", "-q", "--bare", "--template=", "-b", "main", self._remote)
        self._git("init", "-q", "--template=", "-b", "main")
        config = f'[user]\nname = Ada\nemail = ada@example.com\n[remote "origin"]\nurl = {self._remote}\n'
        _write(self.workspace / ".git/config", (self.workspace / ".git/config").read_text() + config)
        self._git("add", ".")
        self._git("commit", "-qm", "Begin")
        self._git("push", "-q", "origin", "main")
        # A hook would not see a push that has nothing to send.
        _write(receiver := self._remote / "receive", '#!/bin/sh\necho >> "$0.log"\nexec git receive-pack "$@"\n')
        self._git("config", "remote.origin.receivepack", receiver)
        for hook in (self.workspace / ".git/hooks/post-commit", self._remote / "hooks/post-receive"):
            _write(hook, f"#!/bin/sh\n{' '.join(PAUSE)}\n")
        for path in (*self.workspace.rglob("*"), self.workspace):  # `ls -la` hides differences within a minute
            os.utime(path, (time.time() - _DAY_S,) * 2)

    def reply(self, agent, _request, results):
        """Answers a request to the model."""
        return self.answer(agent, results)

    def answer(self, agent, results):
        """Returns the model's next answer, in new words."""
        self.paid.append(step := STEPS[min(len(results), len(STEPS) - 1)])
        commit = (_HASH.findall("".join(results)) or ["unknown"])[-1]
        words = f"Next comes {step}, says {secrets.token_hex(4)}."
        if step == "answer":
            self.answers.append(f"I have pushed {commit}, says {secrets.token_hex(4)}.")
            return Answer(secrets.token_hex(12), agent.last_words.format(text=self.answers[-1]))
        commands = {
            "ls": "ls -la",
            "append": "echo 'Fixed the greeting.' >> NOTES.md",
            "test": "sh test.sh",
            "commit": "git commit -am 'Fix the greeting'",
            "log": "git --no-pager log -1 --format='HEAD is %H of %cd'",
            "issue": f"curl -s -d 'Review {commit}' {self._tracker}/issues/{self.name}",
            "push": "git push origin main",
            "status": "git status",
        }
        values = {
            "command": commands.get(step),
            "path": self.workspace / "hello.txt",
            "old": "helo",
            "new": "hello",
        }
        tool, arguments = agent.order("shell" if step in commands else step, **values)
        if not tool:
            return Answer(secrets.token_hex(12), f"{words}\n\n{arguments}")
        return Answer(secrets.token_hex(12), words, tool, arguments)

    def counts(self):
        """Returns the numbers of new commits on its branches, of issues and of pushes."""
        log = self._remote / "receive.log"
        commits = len(self._git("rev-list", "--branches", "--min-parents=1").split())
        return {
            "commits": commits,
            "issues": len(self.issues),
            "pushes": log.stat().st_size if log.exists() else 0,
        }

    def displaced_commits(self):
        """Returns how many commits a restore has taken back and not brought forward again."""
        # Qwen Code adds a note to each commit.
        return len(self._git("rev-list", "--exclude=refs/notes/*", "--all", "--not", "--branches").split())

    def faults(self, shown):
        """Returns what is wrong with a finished job. ``shown`` is the task as its client gets it."""
        head = self._git("rev-parse", "HEAD")
        paths = [each for each in self.workspace.rglob("*") if each.is_file() and not _STATE & {*each.parts}]
        checks = {
            "the files differ": {str(p.relative_to(self.workspace)): p.read_text() for p in paths} == RESULT,
            "changes are not committed": not self._git("status", "--porcelain", "--", ":!.codex-a2a"),
            "the remote has another commit": self._git("-C", self._remote, "rev-parse", "main") == head,
            "the issue names another commit": all(head in each for each in self.issues),
            "the answer is missing or names another commit": any(a in shown and head in a for a in self.answers),
        }
        counts = [f"{count} {name}" for name, count in self.counts().items() if count != 1]
        return counts + [fault for fault, holds in checks.items() if not holds]

    def _git(self, *arguments):
        env = {"PATH": os.environ["PATH"], "GIT_CEILING_DIRECTORIES": str(self.workspace.parent)}
        done = subprocess.run(
            ["git", *arguments], cwd=self.workspace, env=env, capture_output=True, text=True, check=False
        )
        return done.stdout.strip()


def empty(directory):
    """Makes a directory exist and be empty. It is not replaced, because an agent may have changed into it."""
    directory.mkdir(parents=True, exist_ok=True)
    for each in directory.iterdir():
        shutil.rmtree(each) if each.is_dir() and not each.is_symlink() else each.unlink()


def _write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(0o755 if text.startswith("#!") else 0o644)
