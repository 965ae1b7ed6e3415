"""The sidecar's metrics and their Prometheus export.

``COUNTERS`` and ``TIMES`` declare every name; other modules use only the ``Observer`` protocol. Names follow the
Prometheus conventions (``dhp_sidecar_`` prefix, base units, ``_total``). Tests use strict mode, in which an
undeclared name raises an error.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import NamedTuple

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    disable_created_metrics,
    generate_latest,
)
from prometheus_client.core import CounterMetricFamily
from prometheus_client.registry import Collector

import sidecar

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
PREFIX = "dhp_sidecar_"
_BUCKETS_S = (
    0.0005, 0.001, 0.0015, 0.002, 0.0025, 0.003, 0.004, 0.005, 0.0075, 0.01, 0.025, 0.05,
    0.06, 0.07, 0.08, 0.09, 0.1, 0.125, 0.15, 0.2, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60,
)  # fmt: skip
"""The buckets are dense around commit latencies within and between regions, to keep those quantiles accurate."""
log = logging.getLogger(__name__)


class Metric(NamedTuple):
    """The declaration of one metric.

    Attributes:
        name: the name passed to ``Observer.count`` or ``Observer.observe``. ``front.requests`` is exported as
            ``dhp_sidecar_front_requests_total``.
        text: the help text.
        labels: the label names. Each label must have few values (never a task id).
    """

    name: str
    text: str
    labels: tuple[str, ...] = ()


COUNTERS: tuple[Metric, ...] = (
    Metric("front.requests", "client requests, by A2A method (none: the request was not JSON-RPC)", ("method",)),
    Metric("front.answers", "non-streaming responses, by outcome", ("outcome",)),
    Metric("front.streams", "event streams to clients, by outcome", ("outcome",)),
    Metric("front.errors", "errors returned to clients, by kind", ("kind",)),
    Metric("front.refusals", "requests refused for their credentials or by a limit, by reason", ("reason",)),
    Metric("memory.unloads", "times that a task's output was dropped from memory, to be read from its journal"),
    Metric("memory.refusals", "requests refused with status 503 because the memory budget had no room"),
    Metric("connections_dropped", "connections closed for being slow or over a limit, by reason", ("reason",)),
    Metric("front.stale", "responses marked stale because the session had lapsed when they were read"),
    Metric(
        "routing.tasks", "a gateway's new tasks: routed to their owner, or released for any to claim", ("way",)
    ),
    Metric(
        "routing.refused", "requests for the gateways' endpoint that were not authentic or not for this sidecar"
    ),
    Metric("unverified", "requests from other sidecars refused for lack of proof of their caller", ("kind",)),
    Metric("events_after_terminal", "agent events that came after the end of their task"),
    Metric("results_unread", "turns whose agent's Task could not be read at their end"),
    Metric("events_dropped", "agent events that were not journalled, by reason", ("reason",)),
    Metric("queue.added", "new tasks that this sidecar has put into the queue"),
    Metric("queue.put_back", "tasks put back into the queue because the agent answered 429 or 503"),
    Metric("silent_runs", "runs that have passed the default of agent.progress_limit_s, and are left to work"),
    Metric("orphaned", "handoffs released by their owner, by reason", ("reason",)),
    Metric("takeovers", "handoffs taken over and run, by the evidence that allowed the takeover", ("reason",)),
    Metric("resumed", "runs restarted, from a checkpoint or from the beginning", ("cut",)),
    Metric("conversations_forgotten", "runs at an agent process that had not seen the earlier turns", ("reason",)),
    Metric("conversations_restored", "runs whose agent was given the earlier turns again", ("mode",)),
    Metric(
        "questions_asked_again", "questions from a re-run that the client had already answered in an earlier run"
    ),
    Metric("reviews", "handoffs that wait for an operator, by reason", ("reason",)),
    Metric("credentials_refused", "tasks that wait because their agent refuses their client's credentials"),
    Metric("dead_letters", "handoffs that failed because their attempts were used up"),
    Metric("oversized", "runs that were stopped because their journal was over journal.task_bytes_max"),
    Metric("purged", "finished tasks deleted after their retention period"),
    Metric("bypassed", "messages that went to the agent unjournalled, because the journal could not be written"),
    Metric("owner_failures", "internal errors while driving a task"),
    Metric("moved", "handoffs assigned to other voters after a membership change"),
    Metric("recovery_failures", "internal errors while recovering a task"),
    Metric("sweep_failures", "failed scans for orphaned tasks"),
    Metric(
        "claimed_anew",
        "handoffs that their owner claimed again because a voter had promised them to another candidate",
    ),
    Metric("renewal_failures", "renewals of the session lease that failed"),
    Metric("lapses", "times the session lapsed, allowing other sidecars to take over this sidecar's tasks"),
    Metric("writes_refused", "entries that the voter refused: another session owns the handoff"),
    Metric("store_outages", "times the store could not be written"),
    Metric("children.canceled", "child tasks that were canceled because their parent was canceled or failed"),
    Metric("children.cancel_failed", "child tasks whose agents could not be made to cancel them"),
    Metric("calls.sent", "calls of tasks that the recording proxy sent to their targets"),
    Metric("calls.recorded", "answers that were recorded"),
    Metric("calls.replayed", "calls that were answered from a recording, and so were saved"),
    Metric("calls.missed", "calls of a re-run that differ from the recording that was expected"),
    Metric("calls.unattributed", "calls forwarded unrecorded because their task is unknown", ("reason",)),
    Metric("calls.refused", "calls that the recording proxy did not send, by reason", ("reason",)),
    Metric("calls.tokens", "tokens that models reported for sent calls, by kind (input, output)", ("kind",)),
    Metric("calls.tokens_saved", "tokens of the answers that were replayed"),
    Metric("push.delivered", "push notifications that a webhook accepted"),
    Metric("push.failed", "push notifications that a webhook did not accept; they are retried"),
    Metric("push.given_up", "webhooks abandoned after failing for too long"),
    Metric("notify.delivered", "reviews and dead letters that the chat of --notify accepted"),
    Metric("notify.failed", "posts that the chat of --notify did not accept; they are retried"),
    Metric("peers.connected", "connections established to peers"),
    Metric("peers.frames", "frames exchanged with peers, by direction (sent, received)", ("direction",)),
    Metric("peers.bytes", "bytes of frames exchanged with peers, by direction (sent, received)", ("direction",)),
    Metric("peers.refused", "refused connections between sidecars, by dialling side and reason", ("side", "code")),
    Metric("peers.malformed", "invalid messages from peers, by kind of error", ("code",)),
    Metric("peers.unfit", "peer requests meant for another voter, member list or cluster", ("code",)),
    Metric("gossip.messages", "gossip messages, by side (sent, heard)", ("side",)),
    Metric("peers.busy", "peer requests deferred because too many were outstanding"),
)
TIMES: tuple[Metric, ...] = (
    Metric("append", "time until an append is durable, including queueing"),
    Metric("push", "time until a webhook accepts a push notification"),
    Metric("queue.wait", "time from a task's entry into the queue to the request that starts it"),
    Metric("takeover", "time from detecting an orphan to requesting its next run"),
)


def prometheus_name(name: str) -> str:
    """Returns a name in the form that Prometheus allows."""
    return name.replace(".", "_")


class _Count(Collector):
    """A counter that is read at every scrape. It has no ``describe``, which would also reserve the bare name."""

    def __init__(self, name: str, text: str, value: Callable[[], float]) -> None:
        self._name, self._text, self._value = name, text, value

    def collect(self) -> list[CounterMetricFamily]:
        return [CounterMetricFamily(self._name, self._text, self._value())]


class Metrics:
    """An ``Observer`` with its own Prometheus registry.

    Args:
        strict: raise on an unknown name or label instead of logging it once.

    Attributes:
        scraped_at: the monotonic time of the last ``page``, or None.
    """

    def __init__(self, *, strict: bool = False) -> None:
        disable_created_metrics()  # type: ignore[no-untyped-call] # omit the unused _created samples
        self.registry = CollectorRegistry()
        self._strict = strict
        self.scraped_at: float | None = None
        self._logged: set[str] = set()
        self._labelled: dict[tuple[object, ...], Counter] = {}  # a label lookup costs more than the increment
        self._counters = {
            name: Counter(f"{PREFIX}{prometheus_name(name)}_total", text, labels, registry=self.registry)
            for name, text, labels in COUNTERS
        }
        self._times = {
            name: Histogram(
                f"{PREFIX}{prometheus_name(name)}_seconds",
                text,
                labels,
                buckets=_BUCKETS_S,
                registry=self.registry,
            )
            for name, text, labels in TIMES
        }
        built = Gauge(
            f"{PREFIX}build_info", "always 1, labelled with the release", ("version",), registry=self.registry
        )
        built.labels(sidecar.__version__).set(1)

    def count(self, name: str, value: int = 1, **labels: str) -> None:
        """Adds to a counter."""
        try:
            key = (name, *labels.items())
            counter = self._labelled.get(key)
            if counter is None:
                counter = self._counters[name]
                counter = self._labelled[key] = counter.labels(**labels) if labels else counter
            counter.inc(value)
        except (KeyError, ValueError) as error:
            self._unknown(name, error)

    def observe(self, name: str, seconds: float, **labels: str) -> None:
        """Adds a duration to a histogram."""
        try:
            histogram = self._times[name]
            (histogram.labels(**labels) if labels else histogram).observe(seconds)
        except (KeyError, ValueError) as error:
            self._unknown(name, error)

    def watch(self, name: str, text: str, value: Callable[[], float]) -> None:
        """Registers ``dhp_sidecar_<name>``, read at every scrape: a counter if it ends in _total, else a gauge."""
        if name.endswith("_total"):
            self.registry.register(_Count(f"{PREFIX}{name}", text, value))
        else:
            Gauge(f"{PREFIX}{name}", text, registry=self.registry).set_function(value)

    def page(self) -> bytes:
        """Returns all metrics in the text format that ``CONTENT_TYPE`` names."""
        self.scraped_at = time.monotonic()
        return generate_latest(self.registry)

    def value(self, sample: str, **labels: str) -> float:
        """Returns one sample by its full name, or 0 if it has none yet. For tests and the demo."""
        return self.registry.get_sample_value(sample, labels) or 0.0

    def _unknown(self, name: str, error: Exception) -> None:
        if self._strict:
            raise LookupError(f"metric {name}: {error}") from error
        if name not in self._logged:
            self._logged.add(name)
            log.warning("metric %s is not declared, or has different labels: %s", name, error)
