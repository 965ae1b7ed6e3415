"""What a reader of the page has to know of a figure, by its group: said only where that was measured."""

from __future__ import annotations

NOTES = (
    ("stream", "Ways alternate within a round, so that a busy moment of the machine meets all of them."),
    ("stream", "Events count once they are in the journal: the sidecar shows nothing before its commit."),
    (
        "stream.fsyncs",
        "*Commits per event* is the sidecar's own counter; SQLite makes one fsync of its log for each.",
    ),
    (
        "takeover.resumed",
        """Takeovers: an agent that keeps a checkpoint at each of its steps, of 10 ms, killed at a random moment.
  The next event needs the standby's first step as well.""",
    ),
    (
        "waiting.cpu",
        """The limits for waiting tasks (0.5 % of a core, 5 MB) were chosen here: the budget only says *nothing*.
  They are judged on a sidecar started on a full store; the one that took the tasks is listed beside it.""",
    ),
    ("writers.longest", "The limit for writers is that of the fairness test."),
    ("open.memory", "Memory for each stream or task is the growth of the resident set, divided."),
    ("hosts.resumed", "One machine plays all hosts: its disk and its cores are shared, as no real hosts' are."),
    (
        "hosts.resumed",
        """Agents keep a checkpoint at each of their steps, of 10 ms. A host that is killed is its agent and its
  sidecar.""",
    ),
    (
        "majority.p50",
        """Quantiles of commits are read off the sidecar's own histogram: exact to half a millisecond up to 3 ms,
  to 10 ms between 50 and 100. *Each after the last* is one sequential writer: the agent goes on when its client
  has the event. In the other rows an SDK agent says something every 15 ms, and cores wake from rest for it.""",
    ),
    (
        "link.resumed",
        """Link down, regions: each host has a network namespace, and between them is a switch in this program that
  delays and loses frames. A host whose link is down lives on, agent included.""",
    ),
    (
        "recoverers.winners",
        """Recoverers: how many took the task is the greater of the takeovers that all of them counted and the runs
  that their agent was asked for.""",
    ),
    (
        "idle_hosts.cpu",
        "Idle: members keep journals, the others joined them as standbys; three of each are watched.",
    ),
    (
        "worker.new.dispatch.rate",
        """Each sample is of a fresh process and store, this library's and dhp-protocol's in turn, through the same
  calls with the same inputs, schema and budget. Both have every word on the disk when a call returns.""",
    ),
    (
        "worker.new.bare.rate",
        """Where twice dhp-protocol's rate is more than SQLite commits bare rows, no library on SQLite can have it
  (decision 0027).""",
    ),
    (
        "worker.long.checkpoint.100.rate",
        "dhp-protocol reads the list of a handoff's checkpoints at each call: after thousands, few are measured.",
    ),
    (
        "supervised.cpu",
        "Supervisors are the packages' own commands with their defaults; the handoffs' owner lives and is silent.",
    ),
    (
        "strain.takeovers",
        "Strain: a busy loop for each core, beside the cluster, its agents and the clients of six tasks.",
    ),
)
