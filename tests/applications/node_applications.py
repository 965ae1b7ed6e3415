"""Applications in Node, each with the configuration that its manual asks of a user."""

import base64
import hmac
import json
import shutil
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

from sidecar.testing.postgres import PostgresServer
from tests.applications.application import PROJECTS, TOKEN, Launch, NodeApplication, variables
from tests.frameworks.catalog import NO_TELEMETRY
from tests.frameworks.environments import cached


def _run(command, directory, env):
    """Runs a command in a directory's project, and shows its output only if it fails."""
    env = {**NO_TELEMETRY, "HOME": directory / "home", **env}
    done = subprocess.run(command, cwd=directory / "project", env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]


class BuiltApplication(NodeApplication):
    """An application whose command builds a server from a project, and then starts that server.

    Attributes:
        program: its command, which has ``build`` and ``start``.
        settings: the variables of both.
    """

    program = ""
    settings = ()

    def set_up(self, directory, world):
        programs = self.install()
        shutil.copytree(self._built(programs), directory / "project", symlinks=True, dirs_exist_ok=True)
        launch = self.configure(programs, directory, world)
        return Launch(launch.command, self._env | launch.env)

    @property
    def _env(self):
        return {"PATH": self.path, **dict(self.settings)}

    def _built(self, programs):
        """Returns the built project. All trials copy one build, which holds no address."""
        sources = PROJECTS / self.source

        def build(target):
            shutil.copytree(sources, target / "project")
            (target / "project" / "node_modules").symlink_to(programs.parent)
            _run([programs / self.program, "build"], target, self._env)

        content = b"".join(file.read_bytes() for file in sorted(sources.rglob("*")) if file.is_file())
        return cached(f"{self.name}_build", content + bytes(programs), build) / "project"


class Eve(BuiltApplication):
    """Vercel's eve. Runs each conversation as a durable workflow in SQLite, and resumes it at start-up."""

    name = package = program = "eve"
    settings = (("EVE_TELEMETRY_DISABLED", "1"),)
    rpc = "/eve/v1/a2a"
    headers = (("Authorization", f"Basic {base64.b64encode(f'shop:{TOKEN}'.encode()).decode()}"),)

    def configure(self, programs, directory, world):
        command = [programs / self.program, "start", "--host", "127.0.0.1", "--port", "{port}"]
        return Launch(command, {"SHOP": world.shop.url, "CLIENT_PASSWORD": TOKEN, **variables(world, "ANTHROPIC")})

    def params(self, message):
        """Leaves out the context of a first message, since eve refuses one that it has not created."""
        if not message["contextId"].startswith("wrun_"):
            message = {key: value for key, value in message.items() if key != "contextId"}
        return {"message": message}


def _jwt(claims, secret):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return (signed + b"." + encode(hmac.digest(secret.encode(), signed, "sha256"))).decode()


class AgentNative(BuiltApplication):
    """Builder.io's Agent-Native. Keeps tasks, leases, runs and usage in Postgres."""

    name = "agent_native"
    package = "@agent-native/core"
    program = "agent-native"
    settings = (
        ("NODE_ENV", "production"),
        ("NITRO_PRESET", "node"),
        ("AGENT_NATIVE_TELEMETRY_DISABLED", "1"),
        ("DATABASE_URL", "postgresql://database.invalid/clerk"),  # the build only reads which kind it is
    )
    rpc = "/_agent-native/a2a"
    protocol = "0.3"
    streams = False
    secret = f"{TOKEN}-that-signs-others"
    headers = (("Authorization", f"Bearer {_jwt({'sub': 'shop@example.com'}, secret)}"),)

    def configure(self, programs, directory, world):
        env = {
            "HOST": "127.0.0.1",
            "PORT": "{port}",
            "DATABASE_URL": _postgres(world),
            "A2A_SECRET": self.secret,
            "BETTER_AUTH_SECRET": f"{TOKEN}-that-signs-sessions",
            "SHOP": world.shop.url,
        }
        _run([programs / "tsx", "scripts/migrate.ts"], directory, self._env | env)
        return Launch([programs / self.program, "start"], env | variables(world, "ANTHROPIC"))

    def params(self, message):
        parts = [{**part, "type": "text"} for part in message["parts"]]
        return {"message": {**message, "parts": parts}, "contextId": message["contextId"]}


def _postgres(world):
    """Returns the URL of a new server at the world's address. It outlives a kill, and ends with the world."""
    host = urlsplit(world.shop.url).hostname
    server = world.add(PostgresServer({"listen_addresses": ",".join({"127.0.0.1", host})}))
    ((rules,),) = server.query("SHOW hba_file")
    Path(rules).write_text("host all all all scram-sha-256\n")
    server.query("SELECT pg_reload_conf()")
    return server.url().replace("127.0.0.1", host)


ALL = (Eve, AgentNative)
