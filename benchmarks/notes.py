"""Notes on method, keyed by figure group. A page prints a note only if it shows that group."""

from __future__ import annotations

NOTES = (
    (
        "stream",
        """*direct* is the agent without a sidecar. The *SDK agent* is built on a2a-sdk. The *canned agent* sends
  prepared answers at almost no cost, which exposes the sidecar's own limit. *c* is the number of connections.""",
    ),
    ("stream", "The variants alternate within each round, so changes in the machine's load affect all of them."),
    ("stream", "An event counts once it is in the journal, because the sidecar commits it before sending it."),
    ("stream.fsyncs", "*Commits per event* comes from the sidecar's counter. SQLite calls fsync once per commit."),
    (
        "takeover.resumed",
        """In takeovers, the agent saves a checkpoint after each 10 ms step and is killed at a random moment.
  The time to the client's next event includes the standby's first step.""",
    ),
    (
        "waiting.cpu",
        """Waiting tasks should cost nothing; their budgets (0.5 % of a core, 5 MB) allow for noise. The budgets
  apply to a sidecar started on a full store. The sidecar that accepted the tasks is listed separately.""",
    ),
    ("writers.longest", "The budget for writers is the limit that the fairness test uses."),
    ("open.memory", "Memory per stream or task is the growth of the resident set divided by their number."),
    ("hosts.resumed", "All hosts run on one machine. Unlike real hosts, they share a disk and cores."),
    (
        "hosts.resumed",
        """Agents save a checkpoint after each 10 ms step. Killing a host kills its agent and its sidecar.
  *Refused is dead* means that the option `takeover.refused_is_dead` is on.""",
    ),
    (
        "majority.p50",
        """Commit quantiles come from the sidecar's histogram, with steps of 0.5 ms up to 3 ms and 10 ms between
  50 and 100 ms. *Each after the last* is a sequential writer: the agent continues once its client has the event.
  In the other rows an SDK agent sends an event every 15 ms, so the time includes waking idle cores.""",
    ),
    (
        "link.resumed",
        """For *link down* and *regions*, each host has its own network namespace. A software switch between them
  delays and drops frames. A host whose link is down keeps running, and so does its agent.""",
    ),
    (
        "recoverers.winners",
        """*Recoverers* are sidecars that compete for one orphaned task. The number of winners is the larger of two
  counts: the takeovers that they report, and the runs that their agent receives.""",
    ),
    (
        "idle_hosts.cpu",
        "A *member* stores journals; a *joined* sidecar is a standby without a vote. Three of each are sampled.",
    ),
    (
        "worker.new.dispatch.rate",
        """*this* is a worker that uses `sidecar.worker`. Each sample uses a new process and store. The libraries
  alternate, with the same calls, inputs, schema and budget. Both sync their writes before a call returns.""",
    ),
    (
        "worker.new.bare.rate",
        """SQLite's commit rate for a bare row is the upper bound for any library on SQLite. A budget of twice
  dhp-protocol's rate cannot be met where it exceeds that bound (decision 0027).""",
    ),
    (
        "worker.long.checkpoint.100.rate",
        "dhp-protocol lists a handoff's checkpoints on every call, so long handoffs are timed over few calls.",
    ),
    (
        "supervised.cpu",
        "Each package's supervisor runs with its defaults. The owner of the handoffs is alive and idle.",
    ),
    (
        "strain.takeovers",
        "*All cores busy* means one busy loop per core, next to the cluster, its agents and six tasks' clients.",
    ),
)
