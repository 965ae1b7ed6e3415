"""Node programs as the tools of an agent, alone and under a real sidecar, and the servers that they call."""

import json
import shutil
import ssl
import subprocess
from contextlib import ExitStack
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import pytest

from sidecar.base.net.certs import Authority
from sidecar.testing.processes import free_port
from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.published.harness import Tools
from tests.published.servers import Server, Shop, UsersProxy

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    """A directory with the libraries, certificates, the programs, and ``clients.mjs`` as ``bundle.cjs``."""
    directory = tmp_path_factory.mktemp("project")
    (directory / "node_modules").symlink_to(node_modules(HERE / "node_libraries"))
    for name in ("clients.mjs", "connections.mjs"):
        shutil.copy(HERE / name, directory)
    bundle(directory, "clients.mjs", "bundle.cjs")
    authority = Authority.create("private")
    pair = authority.issue("server", ["127.0.0.1", "shop.test"])
    (directory / "ca.pem").write_bytes(authority.pair.cert)
    (directory / "other.pem").write_bytes(Authority.create("other").pair.cert)
    (directory / "own.pem").write_bytes(pair.cert + pair.key)
    return directory


def bundle(directory, source, target, *, minify=True):
    options = ["--bundle", *["--minify"] * minify, "--platform=node", f"--outfile={target}", "--log-level=error"]
    subprocess.run([directory / "node_modules/.bin/esbuild", source, *options], cwd=directory, check=True)


@pytest.fixture
def net(project):
    """The servers ``http`` and ``https``, and the user's ``proxy``. Only that reaches them at ``hidden``."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(project / "own.pem")
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    with ExitStack() as stack:
        plain, secure, proxy = map(stack.enter_context, (Server(Shop), Server(Shop, tls), Server(UsersProxy)))
        first, second = free_port(), free_port()
        proxy.ports = {first: plain.server_port, second: secure.server_port}
        yield SimpleNamespace(
            http=plain.url, https=secure.url, proxy=proxy.url.replace("//", "//ada:secret@"),
            hidden={"http": f"http://127.0.0.1:{first}", "https": f"https://shop.test:{second}"},
        )  # fmt: skip
        assert not [
            name for each in plain.seen + secure.seen for name in each if name.startswith(("dhp", "proxy"))
        ]


@pytest.fixture(scope="session")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


@pytest.fixture(params=runtimes.NODE_MAJORS, ids="node{}".format)
def major(request):
    return request.param


@pytest.fixture
def compare(tools, project, major):
    """Returns a function that runs Node alone and in a task, and returns the equal output and the calls."""

    def compare(*arguments, **env):
        alone, inside = tools.both([runtimes.node(major), "--no-warnings", *arguments], cwd=project, env=env)
        assert alone.status == 0, alone.stderr
        assert (inside.status, inside.stderr, inside.stdout) == (0, alone.stderr, alone.stdout)
        assert "the hook failed" not in tools.protected.log()
        return json.loads(alone.stdout), inside.calls

    return compare


@pytest.fixture
def script(project, request):
    """Returns a function that writes code to a file in the project, and returns its name."""

    def script(code, suffix=".mjs"):
        (project / (name := request.node.originalname + suffix)).write_text(dedent(code))
        return name

    return script
