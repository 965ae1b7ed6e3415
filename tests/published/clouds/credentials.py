"""Kills an agent and its sidecar after some effects, whose credentials are then new. Prints the outcome as JSON.

    python -m tests.published.clouds.credentials DIRECTORY alone|same|standby|other|unproven CLIENT ...

With ``other`` the issuers then name another principal, and with ``unproven`` they never name one.
With ``standby``, a second sidecar on the same Postgres, with an agent and a home of its own, takes over.
"""

import json
import secrets
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import parse_qsl

import psutil

from sidecar.testing.postgres import PostgresServer
from sidecar.testing.processes import free_port
from tests.frameworks.environments import python_of
from tests.published import isolation
from tests.published.coding_agents.models import Model
from tests.published.coding_agents.providers import Providers
from tests.published.harness import Served
from tests.published.servers import Server

HOSTS = (
    "sts.us-west-2.amazonaws.com", "sqs.us-west-2.amazonaws.com", "pubsub.googleapis.com", "oauth2.googleapis.com",
    "api.openai.com",
)  # fmt: skip
LATER, DEADLINE_S = "2100-01-01T00:00:00Z", 120
ROLE = """<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult>
<SubjectFromWebIdentityToken>system:serviceaccount:shop:{principal}</SubjectFromWebIdentityToken>
<AssumedRoleUser><Arn>arn:aws:sts::123456789012:assumed-role/clerk/{RoleSessionName}</Arn>
<AssumedRoleId>AROAFAKE:{RoleSessionName}</AssumedRoleId></AssumedRoleUser>
<Credentials><AccessKeyId>{key}</AccessKeyId><SecretAccessKey>fake</SecretAccessKey>
<SessionToken>{key}</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials>
</AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""


class Cloud(Model):
    """The issuers, the targets and the model. A process has one, so its state is in the class."""

    principal, effects, asked, may_answer = "ada", list[str](), threading.Event(), threading.Event()

    def end_headers(self):
        self.send_header("Metadata-Flavor", "Google")
        super().end_headers()

    def do_GET(self):
        key = secrets.token_hex(10).upper()
        if self.path == "/container":
            role = {"RoleArn": f"arn:aws:iam::123456789012:role/{self.principal}"} if self.principal else {}
            self.send({"AccessKeyId": key, "SecretAccessKey": "fake", "Token": key, "Expiration": LATER, **role})
        elif "/token" in self.path:
            self.send({"access_token": key, "expires_in": 3600})
        elif "recursive" in self.path:
            self.send({"email": f"{self.principal}@example.com", "aliases": ["default"], "scopes": ["all"]})
        else:
            self.send(["googleapis.com" if "universe" in self.path else "shop"])

    def do_POST(self):
        body, key = self.body().decode(), secrets.token_hex(10).upper()
        match self.headers["Host"].partition(".")[0]:
            case "sts":
                self.answer(200, ROLE.format(key=key, principal=self.principal, **dict(parse_qsl(body))).encode())
            case "oauth2":
                self.send({"access_token": key, "refresh_token": secrets.token_hex(10), "expires_in": 3600})
            case "api":
                self.asked.set()
                self.may_answer.wait()
                self.send({"choices": []})
            case _:
                self.effects.append(json.loads(body)["MessageBody"])
                self.send({})


def set_up(home, metadata):
    """Returns the variables that lead each client to its fake."""
    (home / ".aws").mkdir(parents=True)
    role = f"role_arn = arn:aws:iam::123456789012:role/clerk\nweb_identity_token_file = {home}/pod"
    for name, text in {".aws/config": f"[profile pod]\n{role}", "pod": "first pod", "refresh": "ada"}.items():
        (home / name).write_text(text)
    return {
        "AWS_DEFAULT_REGION": "us-west-2",
        "NO_GCE_CHECK": "false",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{metadata}/container",
        **dict.fromkeys(("GCE_METADATA_HOST", "GCE_METADATA_IP"), metadata.removeprefix("http://")),
    }


def kill_and_rerun(served, task, mode):
    assert Cloud.asked.wait(DEADLINE_S), served.log()
    for each in served.family():
        with suppress(psutil.NoSuchProcess):
            each.kill()
    served.process.wait()
    (served.home / "pod").write_text("second pod")
    if mode == "other":
        Cloud.principal = "bob"
        (served.home / "refresh").write_text("bob")
    Cloud.may_answer.set()
    if mode != "standby":
        served.start()
    deadline = time.monotonic() + DEADLINE_S
    while (state := served.handoff(task).state) not in ("completed", "failed", "review"):
        assert time.monotonic() < deadline, served.log()
        time.sleep(0.1)
    return state


def main(directory, mode, clients):
    command = [python_of("model_clients"), Path(__file__).with_name("agent.py"), "{port}"]
    isolation.enter()
    Cloud.principal = "" if mode == "unproven" else Cloud.principal
    message = {"role": "ROLE_USER", "messageId": "first", "parts": [{"text": " ".join(clients)}]}
    params = {"message": message, "configuration": {"returnImmediately": mode != "alone"}}
    request = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
    if mode == "alone":
        Cloud.may_answer.set()
    with Providers(directory, Cloud, HOSTS) as cloud, Server(Cloud) as metadata, ExitStack() as stack:
        declared = ["--record-repeatable", f"{directory}/home/refresh"]  # the agent saves its newest token
        shared = {"options": declared}
        if mode == "standby":
            (directory / "key").write_text(secrets.token_hex(32))
            store = stack.enter_context(PostgresServer({"fsync": "off"})).create_database()
            shared = {"store": store, "options": ["--secret-key-file", directory / "key", *declared]}
            env = cloud.env | set_up(directory / "standby/home", metadata.url)
            (directory / "standby/home/pod").write_text("second pod")
            stack.enter_context(Served(command, directory / "standby", sidecar=True, env=env, **shared)).ready()
        env = cloud.env | set_up(directory / "home", metadata.url)
        with Served(command, directory, sidecar=mode != "alone", env=env, **shared) as served:
            answer = served.ready().web.post(f"{served.url}/rpc", json=request, headers={"A2A-Version": "1.0"})
            task = answer.json()["result"]["task"]
            state = task["status"]["state"] if mode == "alone" else kill_and_rerun(served, task["id"], mode)
    outcome = {"state": state.removeprefix("TASK_STATE_").lower(), "effects": Cloud.effects}
    if state == "review":
        show = [Path(sys.executable).with_name("dhp-sidecar"), "review", "show", task["id"]]
        show += ["--store", f"sqlite:///{directory}/journal.db", "--control-port", str(free_port())]
        outcome["advice"] = " ".join(subprocess.check_output(show, text=True).split())
    json.dump(outcome, sys.stdout)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3:])
