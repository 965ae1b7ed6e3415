"""A coding agent that no list names: ``cli.py URL [--resume] [--plain] [--socket] STEP...``.

Without steps, it reads lists.
The model orders each step, except that ``!TEXT`` is the program's own script, and ``@FILE`` waits for a file.
"""

import json
import os
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

url, *words = sys.argv[1:]
HOME = Path.home() / ".scribe"
SESSION = HOME / "0b2a901e-2b6f-4c56-bba2-d0da546936e9.json"


def run(step):
    if "--socket" not in words:
        return subprocess.run(["bash", "-c", step], capture_output=True, text=True, check=False, input="")
    with socket.socketpair()[0] as pipe:  # Node's and Bun's pipes are sockets
        return subprocess.run(["/bin/bash", "-c", step], capture_output=True, text=True, check=False, stdin=pipe)


def turn(steps):
    messages = json.loads(SESSION.read_text()) if "--resume" in words and SESSION.exists() else []
    for step in steps:
        if step.startswith("!"):
            subprocess.run(step[1:], shell=True, check=False)
        elif step.startswith("@"):
            with (HOME / "pids.log").open("a") as file:
                file.write(f"{os.getpid()}\n")
            while not Path(step[1:]).exists():
                time.sleep(0.01)
        else:
            messages.append({"role": "user", "content": step})
            body = {"model": "m", "messages": messages, "tools": [{"name": "sh"}] * ("--plain" not in words)}
            request = urllib.request.Request(url, json.dumps(body).encode(), {"X-Request-Id": json.dumps(step)})
            messages.append(json.load(urllib.request.urlopen(request))["choices"][0]["message"])
            if step:
                done = run(step)
                messages.append({"role": "tool", "content": done.stdout + done.stderr})
                SESSION.write_text(json.dumps(messages))
    own = [message for message in messages if message["role"] != "assistant"]
    os.write(1, f"{len(own)} messages\n".encode())


HOME.mkdir(exist_ok=True)
with (HOME / "history").open("a") as history:
    history.write("started\n")
given = [each for each in words if not each.startswith("--")]
for each in [given] if given else map(json.loads, sys.stdin):
    turn(each)
