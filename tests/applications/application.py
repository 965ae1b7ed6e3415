"""What the suite needs to know about an application, and how it is installed."""

import json
import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests import runtimes
from tests.applications.world import CUSTOMERS, POINTS
from tests.frameworks import environments

PINS = Path(__file__).parent / "pins"
PROJECTS = Path(__file__).parent / "projects"
INSTALLATIONS = Path(os.environ.get("DHP_TEST_APPLICATIONS") or Path(sys.prefix) / "applications").resolve()
TOKEN = "a-client-token-for-tests"
BEARER = (("Authorization", f"Bearer {TOKEN}"),)


def variables(world, prefix):
    """Returns the variables that lead one provider's SDK to the fake."""
    return {name: value for name, value in world.provider.env.items() if name.startswith(prefix)}


def write_json(file, value):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(value, indent=1))


class Tool(NamedTuple):
    """The tool with which a model reaches the shop.

    Attributes:
        name: the end of its name, since applications put an MCP server's name before it.
        arguments: returns them for the shop's URL, an item, and a note whose wording differs in each call.
    """

    name: str
    arguments: Callable[[str, str, str], dict]

    def name_in(self, transcript):
        """Returns its full name, or None if a request does not offer it."""
        return next((name for name in transcript.tools if re.fullmatch(f"(.*[_-])?{self.name}", name)), None)


def shell(name):
    """Returns an application's own tool for commands."""
    return Tool(name, lambda shop, item, note: {"command": f"curl -sS -d '{note}' {shop}/orders/{item}"})


PLACE_ORDER = Tool("place_order", lambda _, item, note: {"item": item, "note": note})
"""The tool of the shop's MCP server, or a function in the application's project."""


class Launch(NamedTuple):
    """An application's command and variables, in which ``{port}`` stands for its port."""

    command: list
    env: dict


class Application:
    """A published application. A subclass configures only what a user must: the model, a port, A2A and a tool.

    Attributes:
        package: the one whose version is reported.
        tool: None if it runs no tools for an A2A client.
        reasoning: whether it asks the model to reason, so that the provider checks the signatures.
        card: the path of its card, if that is not the usual one. The sidecar is not told it.
        rpc: the path of its JSON-RPC endpoint.
        protocol: the version of A2A that its client speaks.
        streams: whether its client asks for a stream.
        answers_in_history: it answers only in a task's history, without an artifact or a status message.
        headers: its client's credentials, as pairs.
        start_timeout_s: how long it may take to serve its card.
        turn_timeout_s: how long a turn may take before it counts as hung.
        at_once: how many conversations it works on at once.
        blocks: its server answers nothing during a turn, so that the next message is not journalled meanwhile.
    """

    name = ""
    package = ""
    python = "3.12"
    pins = PINS
    tool = PLACE_ORDER
    reasoning = False
    card = ""
    rpc = "/"
    protocol = "1.0"
    streams = True
    answers_in_history = False
    headers = ()
    start_timeout_s = 60
    turn_timeout_s = 60
    at_once = len(CUSTOMERS)
    blocks = False

    @property
    def source(self):
        """The name of its pins, and of its directory in ``projects/`` if it has one."""
        return self.name

    @property
    def points(self):
        return POINTS if self.tool else POINTS[:1]

    @property
    def version(self):
        return re.search(rf"^{self.package}==(\S+)", (self.pins / f"{self.source}.txt").read_text(), re.MULTILINE)[
            1
        ]

    def install(self):
        """Installs it if need be, and returns the directory with its programs."""
        _use_own_cache()
        return environments.python_of(self.source, self.pins, runtimes.python(self.python)).parent

    def set_up(self, directory, world):
        """Writes its configuration into ``project/`` and ``home/`` of a new directory, and returns its launch."""
        if (PROJECTS / self.source).exists():
            shutil.copytree(PROJECTS / self.source, directory / "project", dirs_exist_ok=True)
        return self.configure(self.install(), directory, world)

    def configure(self, programs, directory, world):
        raise NotImplementedError

    def params(self, message):
        """Returns the parameters with which its client sends a message."""
        return {"message": message}

    def task_params(self, task):
        """Returns the parameters with which its client reads a task."""
        return {"id": task}


class NodeApplication(Application):
    node = 24

    @property
    def version(self):
        return json.loads((self.pins / self.source / "package.json").read_text())["dependencies"][self.package]

    def install(self):
        _use_own_cache()
        runtimes.node(self.node)
        return environments.node_modules(self.pins / self.source) / ".bin"

    @property
    def path(self):
        """``PATH`` with its version of Node first."""
        return f"{runtimes.node(self.node).parent}{os.pathsep}{os.environ['PATH']}"


def _use_own_cache():
    """Keeps these large installations apart from those of the other suites, so that checkouts can share them."""
    INSTALLATIONS.mkdir(parents=True, exist_ok=True)
    environments.CACHE = INSTALLATIONS
    os.environ["UV_COMPILE_BYTECODE"] = "1"  # or the first trial would be slower, and would write other files
