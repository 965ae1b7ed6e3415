"""A JVM's calls reach the proxy, with the JVM's own trust and proxy. Each case also runs without it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import psutil
import pytest

from sidecar import hook
from sidecar.base.net.certs import write_files
from sidecar.recorder.proxy.routes import Refusal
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
@pytest.mark.parametrize("name", ["a b 'c' \"d\"", "a=b"])
def test_the_jar_may_be_at_any_path(java, servers, tmp_path, monkeypatch, name):
    (tmp_path / name).mkdir()
    monkeypatch.setattr(hook, "JAR", Path(shutil.copy(hook.JAR, tmp_path / name)))
    assert compared(java, [f"connection={servers.plain.url}"]) == (["hello"], [servers.plain.url])


@matrix
def test_a_client_with_its_own_cas_trusts_neither_more_nor_less(java, servers, caplog):
    own = {name: servers.directory / f"{name}.PKCS12" for name in ("company", "other")}
    calls = [f"{store}={server.url}" for store in own.values() for server in (servers.company, servers.other)]
    servers.company.seen.clear()
    assert compared(java, calls, trusting(servers))[0] == ["hello", "failed", "failed", "hello"]
    assert len(servers.company.seen) == 2  # once with the proxy, and once alone
    assert [each.split()[2] for each in warnings(caplog)] == [servers.other.url[8:]]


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


@matrix
def test_no_call_gets_past_a_sidecar_that_is_gone(java, servers):
    with proxy_for({}) as proxy:
        env = proxy.env
    assert java(env, (), by_both(servers.plain.url)) == ["failed"] * 2
