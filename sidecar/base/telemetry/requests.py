"""The facts of the current request, for its span. They are discarded unless tracing is on."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar

from sidecar.base.records import Frame, Json


class RequestNotes:
    """Receives the facts of a client's request, and ignores them. ``spans.RequestSpan`` keeps them.

    Attributes:
        log_fields: the trace and span ids for log lines.
    """

    log_fields: Mapping[str, str] = {}

    def on_method(self, method: str) -> None:
        """Notes the A2A method. Only a request that has one gets a span."""

    def on_params(self, params: Json, tenant: str, version: str) -> None:
        """Notes the parameters."""

    def new_task(self) -> Json:
        """Returns the members of a ``dispatched`` entry that place the task's span in this request's trace."""
        return {}

    def on_accepted(self, task: str, *, repeated: bool) -> None:
        """Notes the task that the request's message belongs to."""

    def on_result(self, task: bytes) -> None:
        """Notes the Task that the client gets."""

    def on_events(self, frames: Sequence[Frame]) -> None:
        """Notes events that the client gets."""

    def on_error(self, error: Exception) -> None:
        """Notes the error that the client gets."""


NOTES: ContextVar[RequestNotes] = ContextVar("dhp_request_notes", default=RequestNotes())  # noqa: B039 - stateless
request_notes = NOTES.get
