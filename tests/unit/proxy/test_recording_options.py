"""The recording options as people write them, and the variables that follow from them."""

import ssl
from pathlib import Path

import certifi
import pytest

from sidecar.base.config import load, validate_for_run
from sidecar.base.config.recording import RecordedHost, RecordOptions
from sidecar.base.errors import ConfigError
from sidecar.cli import build
from sidecar.recorder.proxy.routes import Origin, Routes
from sidecar.recorder.proxy.startup.credentials import ProxyCredentials
from sidecar.recorder.proxy.startup.environment import proxy_variables, route_variables

BOTH = {"a": "http://a.example/v1", "b": "https://b.example"}
LOCAL = "http://127.0.0.1:8475"


@pytest.mark.parametrize(
    "text",
    [
        'record = ["a=http://a.example/v1", "b=https://b.example"]',
        '[record]\nroutes = "A = http://a.example/v1/, b=https://b.example,"\nhosts = []',
        '[record.routes]\na = "http://a.example/v1"\nb = "https://b.example"',
    ],
)
def test_routes_in_a_file(text, tmp_path):
    (tmp_path / "sidecar.toml").write_text(text)
    assert load({"config": str(tmp_path / "sidecar.toml")}, {}).record.upstreams() == BOTH


def test_routes_in_repeated_flags_and_in_a_variable():
    routes = [f"{name}={url}" for name, url in BOTH.items()]
    given = build().parse_args(["run", "--record", routes[0], "--record", routes[1]])
    assert load({"record.routes": vars(given)["record.routes"]}, {}).record.upstreams() == BOTH
    assert load({}, {"DHP_SIDECAR_RECORD": ",".join(routes) + "\n"}).record.upstreams() == BOTH


@pytest.mark.parametrize(
    "flags",
    [
        {"record.routes": "https://a.example?key=s3cret"},
        {"record.routes": "a=https://me:s3cret@a.example"},
        {"record.routes": "a/b=https://a.example"},
        {"record.routes": "a=a.example"},
        {"record.routes": "a=https://a.example,A=https://b.example"},
        {"record.routes": "a=http://localhost:8475/a"},
        {"record.routes": "a=https://a.example", "record.port": "8470"},
        {"record.hosts": "*"},
        {"record.hosts": "a.example/path"},
        {"record.hosts": "me:s3cret@a.example"},
    ],
)
def test_a_bad_route_or_host_is_refused_without_showing_credentials(flags):
    with pytest.raises(ConfigError, match="record") as refusal:
        validate_for_run(load({"agent.url": "http://127.0.0.1:9000", "name": "a", **flags}, {}))
    assert "s3cret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("item", "name", "port", "covered"),
    [
        ("API.example.com.", "api.example.com", 8443, True),
        ("example.com", "api.example.com", 443, False),
        ("https://example.com:8443/", "example.com", 443, False),
        ("*.example.com", "a.b.example.com", 443, True),
        ("*.example.com", "badexample.com", 443, False),
        ("bücher.example", "xn--bcher-kva.example", 443, True),
        ("::1", "::1", 80, True),
        ("[::1]:80", "::1", 80, True),
    ],
)
def test_the_origins_that_a_recorded_host_covers(item, name, port, covered):
    assert RecordedHost.parse(item).covers(name, port) is covered


@pytest.mark.parametrize(
    ("routes", "before", "variable", "path"),
    [
        ("openai=https://api.openai.com/v1", "", "OPENAI_BASE_URL", "/openai"),
        ("openai=https://api.openai.com", "", "OPENAI_API_BASE", "/openai/v1"),
        ("openai=https://a.example/v1", "https://b.example", "OPENAI_BASE_URL", "/openai"),
        ("llm=https://api.anthropic.com", "", "ANTHROPIC_BASE_URL", "/llm"),
        ("llm=https://a.example", "https://a.example/api/v1", "OPENAI_BASE_URL", "/llm/api/v1"),
        ("llm=https://a.example", "https://a.example.org", "OPENAI_BASE_URL", None),
        ("gemini=https://a.example", "", "GEMINI_API_BASE", "/gemini/v1beta"),
        ("my-tools=https://a.example/mcp", "", "DHP_RECORD_MY_TOOLS_URL", "/my-tools"),
    ],
)
def test_a_clients_variable_points_at_its_route(routes, before, variable, path):
    assert route_variables(RecordOptions(routes), {variable: before}).get(variable) == (path and LOCAL + path)


def test_the_ca_outlives_its_sidecar_and_public_cas_stay_trusted(tmp_path):
    record, env = RecordOptions(hosts="api.example.com,*.b.example"), {"HOME": str(tmp_path)}
    found = proxy_variables(Routes({}, [], 8475), ProxyCredentials(record, env).grant, env)
    credentials = ProxyCredentials(record, env)
    assert found["https_proxy"] == found["HTTP_PROXY"] == f"http://{credentials.userinfo}@127.0.0.1:8475"
    bundle = Path(found["REQUESTS_CA_BUNDLE"])
    assert credentials.certificate in bundle.read_bytes()
    public, trusted = (
        ssl.create_default_context(cafile=each).get_ca_certs(True) for each in (certifi.where(), bundle)
    )
    assert set(public) < set(trusted)
    private = [*credentials.directory.glob("*.key"), *credentials.directory.glob("*-secret")]
    assert [each.stat().st_mode & 0o777 for each in private] == [0o600, 0o600]


@pytest.mark.parametrize(
    ("path", "url"),
    [
        ("/a/v1/messages", "http://a.example/v1/messages"),
        ("/a/messages", "http://a.example/v1/messages"),
        ("/a/v12/messages", "http://a.example/v1/v12/messages"),
        ("/b/v1/messages", "https://b.example/v1/messages"),
    ],
)
def test_a_version_is_not_doubled(path, url):
    assert Routes(BOTH, (), 8475).route(Origin("http", "127.0.0.1", 8475), path).url == url


@pytest.mark.parametrize(
    ("item", "declared", "unmatched"),
    [
        ("A/pay/", ["a/pay"], []),
        ("http://a.example/v1/pay", ["a.example/v1/pay", "a/pay"], []),
        ("B.example", ["b.example", "b"], []),
        ("b.example#get_*", ["b.example#get_*", "b#get_*"], []),
        ("x.tools.example:8443/pay", ["x.tools.example:8443/pay"], []),
        ("a.example/v", ["a.example/v"], ["a.example/v"]),
        ("aa/pay", ["aa/pay"], ["aa/pay"]),
    ],
)
def test_a_declaration_names_a_route_or_a_host(item, declared, unmatched):
    record = RecordOptions(
        routes="a=http://a.example/v1,b=https://b.example", hosts="*.tools.example", idempotent=item
    )
    void = [each.place for _, each in record.declared_items(every_host=False) if each.problem]
    assert (record.rules().idempotent, void) == (declared, unmatched)


def test_a_client_that_a_variable_switches_to_vertex_is_not_sent_to_the_gemini_route():
    record = load({"record.routes": "gemini=https://a.example,vertex=https://b.example"}, {}).record
    assert route_variables(record, {})["GOOGLE_GEMINI_BASE_URL"] == f"{LOCAL}/gemini"
    assert "GOOGLE_GEMINI_BASE_URL" not in route_variables(record, {"GOOGLE_GENAI_USE_VERTEXAI": "True"})
