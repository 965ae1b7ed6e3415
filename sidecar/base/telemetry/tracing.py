"""Turns tracing on if the standard ``OTEL_*`` variables ask for it. Otherwise OpenTelemetry is not imported."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, MutableMapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sidecar.base.telemetry.spans import Tracing

log = logging.getLogger(__name__)

EXPORT_EVERY_MS = 1000
"""The SDK's default is 5 s. A killed process loses the spans that it has not exported yet."""

_OTLP = {"http/protobuf": "otlp_proto_http", "http": "otlp_proto_http", "grpc": "otlp_proto_grpc"}


def tracing_of(
    environ: MutableMapping[str, str], instance: str, card: Callable[[], Mapping[str, Any] | None]
) -> Tracing | None:
    """Returns the tracing of the sidecar named ``instance``, or None. A bad setting only causes a warning.

    The SDK reads the process's environment itself, so values are tidied in place.
    """
    for name in [each for each in environ if each.startswith("OTEL_")]:
        if value := environ.pop(name).strip():
            environ[name] = value
    try:
        if not (exporters := _exporters(environ)):
            return None
        from sidecar.base.telemetry.export import Tracer  # noqa: PLC0415
        from sidecar.base.telemetry.spans import Tracing  # noqa: PLC0415

        environ.setdefault("OTEL_BSP_SCHEDULE_DELAY", str(EXPORT_EVERY_MS))
        tracing = Tracing(Tracer(exporters, instance), card)
    except ImportError:
        log.warning("tracing is off: the OTEL_* variables need the extra otel; run pip install '.[otel]'")
    except Exception as error:  # noqa: BLE001 - the SDK and exporters raise many kinds
        log.warning("tracing is off: %s", error)
    else:
        for handler in logging.getLogger().handlers:
            handler.addFilter(tracing.stamp)
        log.info("traces are exported with %s", ", ".join(exporters))
        return tracing
    return None


def _exporters(environ: MutableMapping[str, str]) -> list[str]:
    """Returns the entry point names of the configured exporters."""
    if environ.get("OTEL_SDK_DISABLED", "").lower() == "true":
        return []
    listed = environ.get("OTEL_TRACES_EXPORTER") or ("otlp" if _variable(environ, "ENDPOINT") in environ else "")
    names = dict.fromkeys(listed.lower().replace(",", " ").split())
    return [_otlp(environ) if name == "otlp" else name for name in names if name != "none"]


def _otlp(environ: MutableMapping[str, str]) -> str:
    endpoint_name, protocol_name = _variable(environ, "ENDPOINT"), _variable(environ, "PROTOCOL")
    endpoint = environ.get(endpoint_name, "")
    protocol = environ.get(protocol_name, "grpc" if endpoint.rstrip("/").endswith(":4317") else "http").lower()
    if protocol not in _OTLP:
        raise ValueError(f"{protocol_name} is {protocol!r}; use http/protobuf or grpc")
    if protocol != "grpc" and endpoint and "://" not in endpoint:
        environ[endpoint_name] = f"http://{endpoint}"
    return _OTLP[protocol]


def _variable(environ: MutableMapping[str, str], setting: str) -> str:
    """Returns the name of an OTLP variable: the one for traces if that is set."""
    specific = f"OTEL_EXPORTER_OTLP_TRACES_{setting}"
    return specific if specific in environ else f"OTEL_EXPORTER_OTLP_{setting}"
