"""The long ``--help`` texts of the operator commands.

The module holds only text, so that printing help loads no library.
"""

from __future__ import annotations

CLUSTER = (
    "Inspects or changes the cluster of a running sidecar with --peers. Uses the control port, so run it on that "
    "host."
)

CLUSTER_SHOW = """\
Prints the cluster as the sidecar on this host sees it:

  members   the voters: each one's sidecar, the prefix of its voter id (the id of its store file), the version of
            its member list, its address, and whether it is reachable; if not, why not
  sidecars  the running sidecars: when each was last heard from, and whether it takes new work (ready), is handing
            over its tasks (draining) or waits for its agent; ended sessions are shown only with --all
  owners    each owner's unfinished tasks in this host's store: running, or waiting for a client or an operator

Every host has its own view. If two differ, run the command on each."""

CLUSTER_SHOW_EXAMPLES = """\
examples:
  dhp-sidecar cluster show                             the sidecar with the default control port
  dhp-sidecar cluster show --control-port 8482         another sidecar on this host
  dhp-sidecar cluster show --json | jq .wrong          the problems, for a script

exit codes: 0 the cluster is formed and all members are reachable, 1 there is a problem (see the last lines),
2 usage error, or no sidecar with peers answers at that port"""

CLUSTER_CHANGES = {
    "add": (
        "HOST",
        "Adds a member. Start it first, with --peers naming the members and itself; its store may be empty.",
    ),
    "remove": (
        "HOST",
        "Removes a member, alive or dead. If it is alive, stop it once cluster show says that no task needs it.",
    ),
}

CLUSTER_FORCE = """\
Lets the cluster continue after a majority of its members is permanently lost, disks included: two hosts of
three, or three of five. Without --yes it only shows what would be given up.

  1  Make sure that the lost hosts are off and stay off. If one is only unreachable, fix that: nothing is lost.
  2  dhp-sidecar cluster force --lost b,c             on a surviving host: shows what would be given up
  3  dhp-sidecar cluster force --lost b,c --yes
  4  Start new hosts, and add them: dhp-sidecar cluster add"""

CLUSTER_FORCE_MORE = """\
Name every lost member by its sidecar's name, its address, or its voter id or a prefix of that id (four
characters or more), as cluster show prints them.

Data that only the lost hosts had is given up. That may include a task's last entries, even ones that a client
has seen; the task then continues from the remaining entries. Tasks stored only on lost hosts are gone.

Lost members never vote again, even if their disks come back: the survivors refuse them, and their sidecars stop
with a message. A host that was declared lost but is alive behind a partition keeps running until it learns of
the change. Its work in that time is lost too, and agents may do things twice.

The command is refused if a majority still answers (use cluster remove, which loses nothing), if too few of the
remaining members answer, or if a member named as lost was heard from recently. The journals of the member list
and of every affected task record that the change was forced, by whom, and which members were declared lost.

exit codes: 0 done, 1 not done or outcome unknown (the error code and message say which and why), 2 usage error,
or no sidecar with peers answers at that port"""

CLUSTER_CHANGES_MORE = """\
HOST is the address of the host's peer port, its sidecar's name, or its voter id or a prefix of that id (four
characters or more), as cluster show prints them.

The sidecar on this host makes the change, so run the command on a member. There is no downtime: the list changes
once majorities of both the old and the new members have stored it. Every task that a removed member stored then
gets other voters, unnoticed by its client. To replace a dead host: start the new one, add it, remove the dead one.

exit codes: 0 changed, 1 not changed or outcome unknown (the error code and message say which and why), 2 usage
error, or no sidecar with peers answers at that port"""

PURGE = """\
Deletes workers' handoffs that ended more than the given number of days ago. Nothing else deletes them, so without
this command a store keeps growing. Run it regularly, for example from cron; workers can keep running meanwhile."""

PURGE_MORE = """\
examples:
  dhp-sidecar purge --older-than 30 --store demo-dhp

Dead letters stay until they are retried or discarded. A purged handoff leaves a tombstone, so dispatching the same
work again needs another key. Tasks of A2A clients are not touched; their sidecars delete them after
journal.retention_days.

exit codes: 0 done, 2 usage error, 3 store error"""

_ORDER_NOTES = """\
The command goes to the control port of the sidecar on this host, which forwards it to the task's owner.

exit codes: 0 done, 1 not done or outcome unknown (the error code and message say which and why), 2 usage error,
or no sidecar answers at that port, 4 no such task"""

WAITING = {
    "review": (
        "list and resolve tasks that need an operator's decision",
        {
            "list": ("list the tasks in review, with what to check and the command for each answer", ""),
            "show": (
                "show one task, the whole request in question, and the command for each answer",
                "",
            ),
            "accept": ("complete a task with the output that it has (unread_result, unproven_end)", ""),
            "resolve": (
                "answer a review, so that the task continues in a new run",
                """\
review show asks a question, says what to check, and prints this command for yes and for no. Whatever the
question, an effect marked --done is not sent, and one marked --not-done is.

examples:
  dhp-sidecar review resolve 0f3a --yes --result '{"receipt": 17}'
  dhp-sidecar review resolve 0f3a --yes --result '<order id="17"/>' --status 201
  dhp-sidecar review resolve 0f3a --no pay --yes mail --result mail=sent
  dhp-sidecar review resolve 0f3a --yes 'approval 9c1e07b2d4a6f358: set x=1'      named as review list shows it
  dhp-sidecar fail 0f3a --why "the order was withdrawn"          end the task instead

"""
                + _ORDER_NOTES,
            ),
        },
    ),
    "dlq": (
        "list, retry or discard dead letters (tasks that were given up)",
        {
            "list": ("list the dead letters that have not been retried or discarded", ""),
            "show": ("show a task's state, its verdict, and what each kill cost", ""),
            "retry": (
                "run a task again as a new task in the same context, without repeating its recorded effects",
                """\
The new task lists the old one among its references, and inherits its recorded calls, its receipts and the
client's answers. Effects that happened are replayed, those that may have happened need a review, and the calls
that failed after the last effect are sent again. Whatever was not recorded is done again.

A worker's handoff is dispatched again with a fresh budget and the old handoff's receipts, so no effect is
repeated. If its deadline has passed, give it a new one:

  dhp-sidecar dlq retry 0f3a --deadline 2030-01-31T12:00:00Z

"""
                + _ORDER_NOTES,
            ),
            "discard": ("dismiss a dead letter: it is kept, but no longer listed", _ORDER_NOTES),
        },
    ),
}

LOCAL_TOOLS = "Local tools that are not recorded (file edits, other connections) do run again."

ORDERS = {
    "cancel": ("cancel a task, as its client could", _ORDER_NOTES),
    "fail": ("end a task as failed", _ORDER_NOTES),
    "release": (
        "make a task's owner release it, so that another sidecar with a ready agent continues it",
        _ORDER_NOTES,
    ),
    "move": ("make a task's owner hand it to a named sidecar", _ORDER_NOTES),
    "fork": (
        "run a task's message again as a new task, with its recorded calls replayed, and print the new id",
        f"""\
The new task has the same caller, and runs against the agent as it is now. An effect of the old task is replayed,
or else put to a review. The old task does not change.

{LOCAL_TOOLS}

"""
        + _ORDER_NOTES,
    ),
    "erase": (
        "erase a finished task's content on all hosts; this cannot be undone",
        """\
Use this for a data erasure request. Messages, events, results, checkpoints and webhook addresses are deleted
and overwritten, and clients are told that the task was not found. The entries' kinds, times and hashes remain, as
do the task's owners and the name of who ordered the erasure. Verify, show, export and evidence still work.

While a reader, such as a backup, keeps a transaction open on a SQLite store, the content stays in its files. The
command then says NOT FINISHED and exits with 1; repeat it when that reader has ended.

An unreachable host erases its copy when it returns; the output names such hosts. You must find and erase copies
outside the sidecars yourself: backups, exports, logs, and data held by the agent or by webhook receivers.

"""
        + _ORDER_NOTES,
    ),
}
