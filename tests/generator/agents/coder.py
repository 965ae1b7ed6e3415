"""A coding agent for both interpreters: ``coder.py SERVICES BODY [TASK]``. It shows its model a command's output.

With a task's id, it shows that too, and lives on after its answer.
"""

import json
import socket
import subprocess
import sys
import urllib.request

BASH = {"type": "function", "function": {"name": "bash", "description": " ".join(sys.argv[3:])}}


def complete(body, **members):
    messages = [{"role": "user", "content": json.dumps(body)}]
    data = json.dumps({"model": "gpt-4o", "stream": False, "messages": messages, **members}).encode()
    with urllib.request.urlopen(f"{sys.argv[1]}/v1/chat/completions", data) as answer:
        return json.load(answer)["choices"][0]["message"]


body = json.loads(sys.argv[2])
[call] = complete({"at": "coder"}, tools=[BASH])["tool_calls"]
command = ["/bin/bash", "-c", json.loads(call["function"]["arguments"])["command"]]
output = subprocess.check_output(command, stdin=socket.socketpair()[0], text=True)  # Node's pipes are sockets
sys.stdout.write(complete({**body, "seen": [*body["seen"], f"{body['at']}.output~{output}"]})["content"])
if sys.argv[3:]:
    sys.stdout.write("\n")
    sys.stdout.flush()
    sys.stdin.read()
