"""A JVM's calls reach the proxy, with the JVM's own trust and proxy. Each case also runs without it."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import psutil
import pytest

from sidecar import hook
from sidecar.net.certs import write_files
from sidecar.proxy.routes import Refusal
from sidecar.proxy.startup import jvm_options
from tests import runtimes
from tests.architecture import jvm_jar
from tests.integration.proxy.test_every_host import CompanyProxy, Tool, secret, serving, warnings
from tests.integration.support.origin import origin

matrix = pytest.mark.matrix
FETCH = Path(__file__).parents[1] / "launch" / "unhooked" / "Fetch.java"


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """``company`` and ``other`` have a CA each."""
    directory = tmp_path_factory.mktemp("with space")
    with ExitStack() as stack:
        found = {"plain": stack.enter_context(origin(Tool))}
        for name in ("company", "other"):
            write_files(directory / name, ["localhost,tool.test"])
            found[name] = stack.enter_context(origin(Tool, directory / name))
        yield SimpleNamespace(directory=directory, **found)


@contextmanager
def proxy_for(env, **flags):
    with serving({"PATH": os.environ["PATH"], **env}, **flags) as proxy:
        proxy.server.side.tree = SimpleNamespace(members=lambda: psutil.Process().children(recursive=True))
        yield proxy


# --- without a JDK --------------------------------------------------------------------------------------------


def test_the_jar_is_built_from_the_current_sources():
    assert jvm_jar.sources().items() <= jvm_jar.committed().items(), "run python -m tests.architecture.jvm_jar"


def test_only_the_announced_server_is_recorded_without_the_secret_and_only_to_that_process(servers):
    def status(url):
        proxy.notes.calls.clear()
        return httpx.post(url, proxy=proxy.url, trust_env=False).status_code, len(proxy.notes.calls)

    with proxy_for({}) as proxy:
        announce = f"{proxy.url}/.dhp/jvm/call?scheme=http&server={servers.plain.url[7:]}"
        assert httpx.post(announce, headers=secret(proxy), trust_env=False).status_code == 204  # not the agent's
        httpx.post(servers.plain.url, proxy=proxy.env["HTTP_PROXY"], trust_env=False)  # so it counts as foreign
        proxy.server.side.tree = SimpleNamespace(members=lambda: [psutil.Process()])
        assert (httpx.post(announce, trust_env=False).status_code, status(servers.plain.url)) == (403, (200, 0))
        assert httpx.post(announce, headers=secret(proxy), trust_env=False).status_code == 200
        assert (status(servers.plain.url), status(servers.plain.url.replace("localhost", "127.0.0.1"))) == (
            (200, 1),
            (200, 0),
        )
        proxy.server.side.tree = SimpleNamespace(members=tuple)
        assert status(servers.plain.url) == (407, 0)
        with pytest.raises(Refusal):
            proxy.server.jvms.note_trust("unknown", b"")


async def test_a_socket_is_known_by_both_of_its_ends():
    with proxy_for({}) as proxy, socket.create_connection(("127.0.0.1", proxy.server.record.port)) as own:
        processes, (_, port) = proxy.server.processes, own.getsockname()
        proxy.server.side.tree = SimpleNamespace(members=lambda: [psutil.Process()])
        assert await processes.owner((own.getsockname(), own.getpeername())) == os.getpid()
        assert await processes.owner((("127.0.0.2", port), own.getpeername())) is None


@pytest.mark.parametrize("users", [None, "-Xmx1g -Dname='a b'"])
def test_python_and_node_give_their_commands_the_users_options(users):
    show = "printenv JAVA_TOOL_OPTIONS || echo None"
    programs = [[sys.executable, "-c", f"import os; os.system({show!r})"]]
    if node := shutil.which("node"):
        programs.append([node, "-e", f"require('child_process').execSync({show!r}, {{stdio: 'inherit'}})"])
    with proxy_for({jvm_options.OPTIONS: users} if users else {}) as proxy:
        assert proxy.env[jvm_options.OPTIONS] == f'"-javaagent:{hook.JAR}" {users or ""}'.strip()
        for each in programs:  # the fake recorder takes no commands
            assert subprocess.check_output(each, env=proxy.env | {"DHP_COMMANDS": ""}, text=True) == f"{users}\n"


def test_a_jvm_that_cannot_load_the_jar_does_not_get_it(tmp_path):
    for name in ("bin/java", "bin/launcher", "lib/modules"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch(0o755)
    with proxy_for({}) as proxy:

        def gets_it(program, **env):
            return bool(jvm_options.jvm_variables(proxy.server.credentials.grant, {"PATH": "", **env}, program))

        cases = [(f"{tmp_path}/bin/launcher", {}), ("java", {"PATH": f"{tmp_path}/bin"})]
        cases.append(("./gradlew", {"JAVA_HOME": str(tmp_path)}))
        assert [gets_it(program, **env) for program, env in cases] == [False] * 3
        (tmp_path / "lib" / "libinstrument.so").touch()
        assert [gets_it(program, **env) for program, env in cases] == [True] * 3


# --- with a JDK -----------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def java(servers):
    """Makes the trust stores. Returns a function that runs ``Fetch``, and returns its lines."""
    programs, directory = runtimes.jdk(17), servers.directory
    subprocess.run([programs / "javac", "-d", directory, FETCH], check=True)
    for name, kind in (("company", "PKCS12"), ("company", "JCEKS"), ("other", "PKCS12")):
        store = ["-keystore", directory / f"{name}.{kind}", "-storetype", kind, "-storepass", "password"]
        add = [programs / "keytool", "-importcert", "-noprompt", "-file", directory / name / "ca.pem"]
        subprocess.run([*add, *store], check=True, capture_output=True)

    def run(env, options, calls, program=programs / "java"):
        command = [program, "-cp", directory, *options, "Fetch", *calls]
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=True, timeout=120)
        sys.stderr.write(done.stderr)
        assert env.get("DHP_PROXY", "no secret").partition("@")[0][-32:] not in done.stderr
        return done.stdout.splitlines()

    return run


def trusting(servers, kind="PKCS12"):
    values = {"": servers.directory / f"company.{kind}", "Type": kind, "Password": "password"}
    return [f"-Djavax.net.ssl.trustStore{name}={value}" for name, value in values.items()]


def compared(java, calls, options=(), env=None, **more):
    """Returns the answers, which must be the same as alone, and the URLs that were recorded."""
    with proxy_for(env or {}) as proxy:
        answers = java(proxy.env, options, calls, **more)
        assert answers == java(env or {}, options, calls, **more)
        return answers, [each.url.removesuffix("/") for each in proxy.notes.calls]


def by_both(*urls):
    return [f"{client}={url}" for url in urls for client in ("client", "connection")]


@matrix
def test_the_jar_holds_what_the_sources_compile_to():
    assert jvm_jar.members(runtimes.jdk(17) / "javac") == jvm_jar.committed()


@matrix
@pytest.mark.parametrize("place", ["-D", "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS", "main"])
def test_both_clients_are_recorded_with_the_users_trust_store(java, servers, place):
    options, calls = trusting(servers, "JCEKS"), by_both(servers.plain.url, servers.company.url, servers.other.url)
    env = {"SSL_CERT_FILE": f"{servers.directory}/other/ca.pem"}  # Java ignores it
    env |= {place: " ".join(f'"{each}"' for each in options)} if "OPTIONS" in place else {}
    calls = [f"set={each[2:]}" for each in options if place == "main"] + calls
    answers, recorded = compared(java, calls, options if place == "-D" else (), env)
    assert (answers, recorded) == (
        ["hello"] * 4 + ["failed"] * 2,
        [servers.plain.url] * 2 + [servers.company.url] * 2,
    )


@matrix
def test_a_companys_ca_in_the_jdks_own_store_counts(java, servers, tmp_path):
    programs, home = runtimes.jdk(17), tmp_path / "runtime"
    modules = "java.net.http,java.instrument,jdk.crypto.ec"
    subprocess.run([programs / "jlink", "--add-modules", modules, "--output", home], check=True)
    ca = ["-file", servers.directory / "company" / "ca.pem", "-storepass", "changeit"]
    subprocess.run([home / "bin" / "keytool", "-importcert", "-noprompt", "-cacerts", *ca], check=True)
    env = {"LD_LIBRARY_PATH": str(programs.parent / "lib")}
    found = compared(java, by_both(servers.company.url, servers.other.url), env=env, program=home / "bin" / "java")
    assert found == (["hello"] * 2 + ["failed"] * 2, [servers.company.url] * 2)


@matrix
@pytest.mark.parametrize("name", ["a b 'c' \"d\"", "a=b"])
def test_the_jar_may_be_at_any_path(java, servers, tmp_path, monkeypatch, name):
    (tmp_path / name).mkdir()
    monkeypatch.setattr(hook, "JAR", Path(shutil.copy(hook.JAR, tmp_path / name)))
    assert compared(java, [f"connection={servers.plain.url}"]) == (["hello"], [servers.plain.url])


@matrix
def test_a_recent_jdk_is_recorded_too(java, servers):
    calls = by_both(servers.plain.url, servers.company.url, servers.other.url)
    answers, recorded = compared(java, calls, trusting(servers), program=runtimes.jdk(25) / "java")
    assert (answers, len(recorded)) == (["hello"] * 4 + ["failed"] * 2, 4)


@matrix
def test_a_client_with_its_own_cas_trusts_neither_more_nor_less(java, servers, caplog):
    own = {name: servers.directory / f"{name}.PKCS12" for name in ("company", "other")}
    calls = [f"{store}={server.url}" for store in own.values() for server in (servers.company, servers.other)]
    servers.company.seen.clear()
    assert compared(java, calls, trusting(servers))[0] == ["hello", "failed", "failed", "hello"]
    assert len(servers.company.seen) == 2  # once with the proxy, and once alone
    assert [each.split()[2] for each in warnings(caplog)] == [servers.other.url[8:]]


@matrix
@pytest.mark.parametrize(("name", "answer"), [("company", "hello"), ("other", "failed")])
def test_a_providers_variable_keeps_the_jvms_trust(java, servers, name, answer):
    env = {"OPENAI_BASE_URL": getattr(servers, name).url, "SSL_CERT_FILE": f"{servers.directory}/other/ca.pem"}
    assert compared(java, by_both("$OPENAI_BASE_URL"), trusting(servers), env)[0] == [answer] * 2


def through(company, **more):
    values = {"proxyHost": "127.0.0.1", "proxyPort": company.server_port, **more}
    return [f"-D{scheme}.{name}={value}" for scheme in ("http", "https") for name, value in values.items()]


@matrix
def test_the_users_proxy_and_its_exceptions_are_kept(java, servers):
    secure, excepted = f"https://tool.test:{servers.company.server_port}", servers.plain.url
    with origin(CompanyProxy) as company:
        calls = by_both(secure, "http://tool.test", excepted, excepted.replace("localhost", "127.0.0.1"))
        options = [*trusting(servers), *through(company), "-Dhttp.nonProxyHosts=other.test|localhost"]
        answers, recorded = compared(java, calls, options)
    assert (answers, len(recorded)) == (["hello"] * 2 + ["from the company's proxy"] * 2 + ["hello"] * 4, 8)


class Closing(Tool):
    def answer(self):
        self.respond(b"x" * (8 << 20), connection="close")


@matrix
def test_a_long_answer_before_a_close_arrives_whole(java, servers):
    with origin(Closing, servers.directory / "company") as server:
        answers, _ = compared(java, by_both(server.url), trusting(servers))
    assert [*map(len, answers)] == [8 << 20] * 2


class GuardedProxy(CompanyProxy):
    def do_CONNECT(self):
        if self.headers.get("proxy-authorization") == "Basic YW5uOnAgQHNz":
            return super().do_CONNECT()
        return self.respond(b"", 407, proxy_authenticate='Basic realm="company"')


@matrix
def test_a_call_that_the_proxy_cannot_make_as_the_jvm_would_is_left_to_it_and_named(java, servers, caplog):
    secure = f"https://tool.test:{servers.company.server_port}"
    with origin(GuardedProxy) as company, proxy_for({}) as proxy:
        java(proxy.env, [*trusting(servers), *through(company)], by_both(secure))
        java(
            proxy.env, [*trusting(servers), "-Dcom.sun.net.ssl.checkRevocation=true"], by_both(servers.company.url)
        )
        assert (proxy.notes.calls, len(warnings(caplog))) == ([], 2)
        options = [*trusting(servers), *through(company, proxyUser="ann", proxyPassword="p @ss")]
        assert (java(proxy.env, options, by_both(secure)), len(proxy.notes.calls)) == (["hello"] * 2, 2)


@matrix
def test_no_call_gets_past_a_sidecar_that_is_gone(java, servers):
    with proxy_for({}) as proxy:
        env = proxy.env
    assert java(env, (), by_both(servers.plain.url)) == ["failed"] * 2
    assert java(env | {"DHP_PROXY_HOSTS": "*.test,localhost:1"}, (), by_both(servers.plain.url)) == ["hello"] * 2
