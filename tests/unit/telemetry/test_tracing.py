"""What the standard variables turn on."""

import logging
import os

import pytest

from sidecar.base.telemetry import export
from sidecar.base.telemetry.tracing import tracing_of

ENDPOINT, PROTOCOL = "OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_PROTOCOL"
HTTP, GRPC = ["otlp_proto_http"], ["otlp_proto_grpc"]


@pytest.fixture(autouse=True)
def _plain_logging(monkeypatch, caplog):
    library = logging.getLogger("opentelemetry")
    monkeypatch.setattr(library, "handlers", [])
    monkeypatch.setattr(library, "propagate", True)
    yield
    for handler in [caplog.handler, *logging.getLogger().handlers]:
        handler.filters.clear()


@pytest.mark.parametrize(
    ("environ", "exporters"),
    [
        ({}, None),
        ({"OTEL_SERVICE_NAME": "a", ENDPOINT: " "}, None),
        ({ENDPOINT: "http://c:4318"}, HTTP),
        ({"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://c/spans"}, HTTP),
        ({ENDPOINT: "http://c:4317/\n"}, GRPC),
        ({ENDPOINT: "http://c:4317", PROTOCOL: "http/protobuf"}, HTTP),
        ({ENDPOINT: "http://c", PROTOCOL: "http/protobuf", "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL": "GRPC "}, GRPC),
        ({"OTEL_TRACES_EXPORTER": "Console, otlp"}, ["console", *HTTP]),
        ({ENDPOINT: "http://c", "OTEL_TRACES_EXPORTER": "none"}, None),
        ({ENDPOINT: "http://c", "OTEL_SDK_DISABLED": "TRUE"}, None),
        ({ENDPOINT: "http://c", "OTEL_SDK_DISABLED": "false"}, HTTP),
    ],
)
def test_the_variables_choose_the_exporters(monkeypatch, environ, exporters):
    monkeypatch.setattr(export, "Tracer", lambda names, _: names)
    tracing = tracing_of(environ, "a", dict)
    assert (tracing and tracing.tracer) == exporters


def test_a_malformed_header_is_not_quoted(monkeypatch, caplog):
    monkeypatch.setenv(ENDPOINT, "127.0.0.1:4318")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "api-key: hunter2")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "1000")
    tracing_of(os.environ, "a", dict).tracer.close()
    assert os.environ[ENDPOINT] == "http://127.0.0.1:4318"
    assert "OTEL_EXPORTER_OTLP_HEADERS" in caplog.text
    assert "hunter2" not in caplog.text
