"""The long ``--help`` texts of the operator commands.

The module holds only text, so that printing help loads no library.
"""

from __future__ import annotations

CLUSTER = """\
What a running sidecar with --peers knows of its cluster. It is asked at its control port, so ask on its host."""

CLUSTER_SHOW = """\
Prints what the sidecar on this host knows of its cluster:

  members   who may vote: their sidecars, the beginning of each voter's id (its file's), the version of the member
            list that each holds, where they are, and whether they are reached; if not, why not
  sidecars  who is there: when it was last heard of, whether it takes new work (ready), hands over what it has
            (draining) or waits for its agent; sessions that are over are left out unless --all is given
  owners    how many unfinished tasks each has by this host's file: at work, or waiting for a client or an operator

Every host has its own view: where two differ, ask each of them."""

CLUSTER_SHOW_EXAMPLES = """\
examples:
  dhp-sidecar cluster show                             the sidecar with the default control port
  dhp-sidecar cluster show --control-port 8482         another one on this host
  dhp-sidecar cluster show --json | jq .wrong          what is wrong, for a program

exit codes: 0 formed and everybody is reached, 1 something is not well (the last lines say what),
2 usage, or no sidecar with peers answers there"""

CLUSTER_CHANGES = {
    "add": (
        "HOST",
        "Makes a host a member. It runs already, its --peers name the members and itself; its file may be empty.",
    ),
    "remove": (
        "HOST",
        "Has a member leave. It may be gone; if it lives, stop it once cluster show says that no task needs it.",
    ),
}

CLUSTER_FORCE = """\
Has the cluster go on after a majority of its members is gone for good, with their disks: two hosts of three, three
of five. Without --yes it only says what would be given up.

  1  See that the lost hosts are off, and stay off. If one only cannot be reached, mend that: nothing is lost then.
  2  dhp-sidecar cluster force --lost b,c             on a host that is left: what is given up
  3  dhp-sidecar cluster force --lost b,c --yes
  4  Start new hosts, and add them: dhp-sidecar cluster add"""

CLUSTER_FORCE_MORE = """\
Name every lost member by its sidecar's name, its address, or its voter's id or a beginning of that (four
characters or more), as cluster show has them.

What is given up: what only the lost hosts had. A task's last entries may be among that, also such that a client
has seen; its agent's run is then gone on with from what is left. Tasks that were at lost hosts alone are gone.

The lost never vote again, also if their disks come back: whoever is left refuses them, and their sidecars stop
with a message. If a host that was declared lost lives behind a cut it goes on until it hears of this, and what it
does meanwhile is lost as well, while agents may do things twice.

It is refused where a majority still answers (cluster remove loses nothing), where too few would be left that
answer, and where somebody who is declared lost was heard of a moment ago. The word stands in the journal of the
member list and of every task that it concerns: that it was forced, by whom, and who was declared lost.

exit codes: 0 done, 1 not done, or nobody knows (the code and the text say which and why), 2 usage, or no sidecar
with peers answers there"""

CLUSTER_CHANGES_MORE = """\
HOST is the address of its peer port, its sidecar's name, or its voter's id or a beginning of that (four characters
or more), as cluster show has them.

The sidecar on this host carries the change out; ask a member's. Nothing stops meanwhile: the list is changed once
majorities of the old and of the new members have it, and then every task that a member who left has kept is given
other voters, without a word to its client. To replace a dead host: start the new one, add it, remove the dead one.

exit codes: 0 changed, 1 not changed, or nobody knows (the code and the text say which and why), 2 usage, or no
sidecar with peers answers there"""

PURGE = """\
Deletes what is kept of workers' handoffs that ended more than so many days ago. Nothing else does: without it a
store grows for as long as it is used. Run it now and then, by cron for instance; workers may be busy meanwhile."""

PURGE_MORE = """\
examples:
  dhp-sidecar purge --older-than 30 --store sqlite:///demo-dhp/handoffs.db

Dead letters stay until somebody has retried or discarded them. What stays of the others refuses to be done again:
the same dispatched once more needs another key. Tasks of A2A clients are not touched; their sidecars delete them
after journal.retention_days.

exit codes: 0 done, 2 usage, 3 the store"""

_ASKED = """\
The sidecar on this host is asked at its control port, and has the task's owner do it, whichever host that is on.

exit codes: 0 done, 1 not done, or nobody knows (the code and the text say which and why), 2 usage, or no sidecar
answers there, 4 no such task"""

WAITING = {
    "review": (
        "tasks that sidecars cannot decide about: see them, and say how they go on",
        {
            "list": ("the tasks that are in review, and what is in question", ""),
            "show": ("one task's journal as a timeline", ""),
            "resolve": (
                "have a task go on: another run begins at its last checkpoint",
                """\
Where it is in question whether an effect happened (a payment, a message), look at the other side, under the key
that review list shows, and say so of each. What has happened is not done again, and the run gets its result; what
has not is done.

examples:
  dhp-sidecar review resolve 0f3a --done 'pay={"receipt": 17}'
  dhp-sidecar review resolve 0f3a --not-done pay --done mail
  dhp-sidecar review resolve 0f3a --done 'approval 9c1e07b2d4a6f358: set x=1'      named as review list shows it
  dhp-sidecar fail 0f3a --why "the order was withdrawn"          end it instead

"""
                + _ASKED,
            ),
        },
    ),
    "dlq": (
        "dead letters, tasks that were given up: see them, send them again, or let them be",
        {
            "list": ("the tasks that were given up, but for those that somebody has seen to", ""),
            "show": ("one task's journal as a timeline", ""),
            "retry": (
                "send the message that began a task again, as a new task of the same context",
                """\
The new task names the old one among its references. What its client said later is not sent again: where that
matters, its agent finds it in the old task.

A worker's handoff is dispatched again, with a budget of its own and the receipts of the old one: no effect is
done twice. Where its deadline has passed it needs a new one:

  dhp-sidecar dlq retry 0f3a --deadline 2030-01-31T12:00:00Z

"""
                + _ASKED,
            ),
            "discard": ("let a dead letter be: it is kept, and not listed any more", _ASKED),
        },
    ),
}

ORDERS = {
    "cancel": ("end a task as its client could", _ASKED),
    "fail": ("end a task as failed", _ASKED),
    "release": (
        "have a task's owner let go of it: any other sidecar whose agent is ready goes on with it",
        _ASKED,
    ),
    "move": ("have a task's owner hand it to another sidecar", _ASKED),
    "erase": (
        "erase what a finished task's client and agent said, on all hosts; this cannot be undone",
        """\
For a person who wants to be forgotten. Messages, events, results, checkpoints and addresses of webhooks are
deleted and overwritten. Clients are told that the task was not found. What stays: what kinds of entries there
were and when, who owned the task, who had it erased, and every hash. Verify, show, export and evidence still work.

A host that is away erases its copy when it is back; the answer names it. Copies that sidecars do not know of
(backups, exports, logs, what the agent and the receivers of webhooks have) are yours to find.

"""
        + _ASKED,
    ),
}
