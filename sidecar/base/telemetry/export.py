"""The OpenTelemetry SDK and its exporters. Only ``tracing.tracing_of`` imports this module: it needs ``otel``."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from importlib.metadata import entry_points

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.id_generator import IdGenerator

import sidecar
from sidecar.base.telemetry.context import LogThrottle

log = logging.getLogger(__name__)

CLOSE_S = 1.0


class Tracer:
    """Starts spans with given ids, so that one process can report a span that another one began.

    Args:
        exporters: the entry point names of the exporters.
        instance: the sidecar's name.
    """

    def __init__(self, exporters: Sequence[str], instance: str) -> None:
        library = logging.getLogger("opentelemetry")
        library.handlers[:], library.propagate = [_ProblemLog(logging.WARNING)], False
        defaults = {
            "service.name": "dhp-sidecar",
            "service.version": sidecar.__version__,
            "service.instance.id": instance,
        }
        resource = Resource.create(defaults).merge(OTELResourceDetector().detect())
        self._ids = _PresetIds()
        self._provider = TracerProvider(resource=resource, id_generator=self._ids, shutdown_on_exit=False)
        for name in exporters:
            self._provider.add_span_processor(BatchSpanProcessor(_exporter(name)))
        self._tracer = self._provider.get_tracer("dhp-sidecar", sidecar.__version__)
        self._flushing: threading.Thread | None = None

    def start(
        self,
        name: str,
        ids: tuple[int, int],
        parent: trace.SpanContext | None,
        at_ns: int,
        *,
        server: bool = False,
    ) -> trace.Span:
        """Starts a span with a trace id (unless its parent has one) and a span id. Only ``end`` exports it."""
        self._ids.trace_id, self._ids.span_id = ids
        context = trace.set_span_in_context(trace.NonRecordingSpan(parent), Context()) if parent else Context()
        kind = trace.SpanKind.SERVER if server else trace.SpanKind.INTERNAL
        return self._tracer.start_span(name, context, kind, start_time=at_ns)

    def flush_soon(self) -> None:
        """Exports the ended spans in the background, without the usual delay."""
        if self._flushing is None or not self._flushing.is_alive():
            self._flushing = _in_thread(self._provider.force_flush)

    def close(self) -> None:
        """Exports the remaining spans, and gives up after ``CLOSE_S``."""
        _in_thread(self._provider.shutdown).join(CLOSE_S)


class _PresetIds(IdGenerator):
    """Supplies the ids of the next span, because the API has no argument for them."""

    trace_id = span_id = 0

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id


class _ProblemLog(logging.Handler):
    """Logs the library's warnings once a minute. Without a collector, every batch causes several."""

    def __init__(self, level: int) -> None:
        super().__init__(level)
        self._throttle = LogThrottle()

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == "opentelemetry.util.re":  # it quotes the header, which may be a credential
            log.warning("tracing: OTEL_EXPORTER_OTLP_HEADERS has a malformed item; write name=value,name=value")
        elif self._throttle.failed("", time.monotonic()) is not None:
            log.warning("tracing: %s (tasks are not affected)", record.getMessage())


def _exporter(name: str) -> SpanExporter:
    for found in entry_points(group="opentelemetry_traces_exporter", name=name):
        exporter: SpanExporter = found.load()()
        return exporter
    if name.startswith("otlp_proto_"):
        raise ImportError(name)
    raise ValueError(f"OTEL_TRACES_EXPORTER names {name!r}, which is not installed; use otlp, console or none")


def _in_thread(work: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)  # the process must not wait for a dead collector
    thread.start()
    return thread
