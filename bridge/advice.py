"""What an operator is told about a review: what happened, what to check, and each answer with its consequence.

``CASES`` is the only place with these words. The commands, the control port and the console all show the result
of ``advice``, and a ``review`` entry's ``detail`` is its ``summary``. The words are chosen from the entry when it
is shown, so the reviews of older releases get them too.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from math import prod
from typing import Any, Final, NamedTuple

from bridge.jsontext import Json, write
from bridge.step_kinds import OVER_HTTP, StepKind, kind_of_entry

_ID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{10,}", re.IGNORECASE)
_IP_ADDRESS, _CHANGED = r"\d+(?:\.\d+){3}", "\0"
_NUMBER: Final = re.compile(rf"({_IP_ADDRESS})|\d\d+")
"""An IP address, or else a number that may be a process id or a time."""
_PICKED_PORT: Final = re.compile(r"\A(?:localhost|127\.0\.0\.1|\[\[\]::1\]):([3-6]\d{4})(?!\d)")
_ANY_NUMBER, _ANY_PICKED_PORT = "[0-9]*", "[3-6][0-9][0-9][0-9][0-9]"

Mark = Mapping[str, Any]

PROGRAM: Final = "dhp-sidecar"
SERVER_ARGUMENTS, ENVIRONMENT, CREDENTIALS = "(server arguments)", "(environment)", "(credentials)"
"""The places at which a call differs if its ``caller_keys`` do: of an MCP server, a command, and any other."""
COLLIDES: Final = "the database has refused a write as a duplicate, and an earlier run made a similar write"
OWN_QUEUE: Final = (
    "it has put a job into a queue that a worker in the agent's own process serves, so the job may have died with "
    "that process, or may be delivered again"
)
_PLACES: Final = {
    SERVER_ARGUMENTS: "the arguments, directory or variables with which the MCP server was started",
    ENVIRONMENT: "the environment variables that the agent sets for the command",
    CREDENTIALS: "its credentials (a key, a token, a password or a cookie)",
    "(path)": "its address",
    "(query)": "its query parameters",
    "(headers)": "its headers",
    "$": "its body",
}
_STORE_FLAGS: Final = ("--store", "--config", "--secret-key-file")
_COMBINED_MAX: Final = 8
_REDACTED: Final = "[redacted]"
_COMMAND_LABEL_MAX: Final = 80

HAPPENED, MAY_SEND, MAY_RUN = "Did it happen?", "May it be sent?", "May it run again?"
AS_IT_IS, IS_COMPLETE, MAY_ACT = "May it go on as it is?", "Is the result complete?", "May it be done?"
QUESTIONS: Final = {
    HAPPENED: "not_done",
    MAY_SEND: "done",
    MAY_RUN: "done",
    AS_IT_IS: "not_done",
    IS_COMPLETE: "resolve",
    MAY_ACT: "not_done",
}
"""Every review asks one of these. Each has the answer that means no; if no choice has that, a no ends the task."""


class Choice(NamedTuple):
    """One answer to a question.

    Attributes:
        answer: ``done`` or ``not_done`` for a step. Without steps, ``resolve``, ``accept`` or ``restore``.
        when: the finding for which it is right.
        then: what it causes.
        takes_result: the agent is given a result, which the operator may supply.
    """

    answer: str
    when: str
    then: str
    takes_result: bool = False


class Case(NamedTuple):
    """The words for one kind of question. ``{call}``, ``{step}``, ``{use}`` and ``{key}`` come from its mark.

    Attributes:
        question, subject: one of ``QUESTIONS``, and the thing that it asks about.
        avoid: how to avoid such a review. ``{declaration}`` is the one that fits the call.
        otherwise: the finding for which the task must end.
    """

    question: str
    happened: str
    check: str
    choices: tuple[Choice, ...]
    avoid: str
    otherwise: str = "None of the above is true, or you cannot tell"
    subject: str = "{call}"

    def reply(self, choice: Choice) -> str:
        """Returns whether a choice says "Yes" or "No" to the question."""
        return "No" if choice.answer == QUESTIONS[self.question] else "Yes"


_GETS_RESULT: Final = "The agent gets the result that you give. Without one it gets an empty answer, and may fail."
_HARMLESS: Final = "If it does no harm to make this call twice, {declaration}."
_SAME_REQUEST: Final = (
    "Make the agent repeat its calls exactly. If a time or an id in a prompt has led it astray, start the sidecar "
    "with --record-masks time,uuid. {ignore}" + _HARMLESS
)
_SQL_HARMLESS: Final = "If it does no harm to repeat this database's writes, {declaration}."
_COMMIT: Final = (
    Choice(
        "done", "Its changes are in the database", "It is not committed again. The agent goes on as if it was."
    ),
    Choice("not_done", "Its changes are not in the database", "The next run executes and commits it."),
)
_FIND_ROWS: Final = (
    "Query the tables that the statements name for the rows that this task would have inserted, changed or "
    "deleted. Their values are not stored; the task's messages and its earlier calls show what to look for."
)
_ACCEPT: Final = (
    Choice("accept", "The output is complete", "The task completes with that output. Nothing runs again."),
    Choice(
        "resolve", "Output is missing",
        "The task runs again. Recorded calls are replayed; anything that is not recorded is done again.",
    ),
)  # fmt: skip
_RUN_AGAIN: Final = "A new run starts. Recorded calls are replayed; anything that is not recorded is done again."
_FIND_USES: Final = (
    "Look in the systems and files that the agent uses for what this task has changed. Undo what must not happen "
    "twice."
)
_RECORD_USES: Final = (
    "In a Python agent, do that in a function that --record-function names or that has the decorator @recorded."
)
_REPEAT: Final = (Choice("resolve", "A repeat does no harm, or you have undone the changes", _RUN_AGAIN),)
_RESUME: Final = "A new run starts, in which finished tools do not run again."
RESTORE_WARNING: Final = "every task goes back to the backup and may repeat its later effects; newer ones are lost"
_ABANDON: Final = (
    "That lists the entries, if they can be read. Check in the systems that the task uses which effects have "
    "happened, and dispatch only the rest with a new key. This task stays listed: no entry may follow the damage."
)

CASES: Final[Mapping[str, Case]] = {
    "unknown_effect": Case(
        HAPPENED,
        "It was sent, but its outcome is not known: the run ended first, the answer was lost, or the server "
        "failed. Sending it again may do it twice.",
        "Look it up in the system that it went to{key}.",
        (
            Choice("done", "It happened", f"It is not sent again. {_GETS_RESULT}", takes_result=True),
            Choice("not_done", "It did not happen", "The next run sends it."),
        ),
        "{idempotent}" + _HARMLESS,
    ),
    "unknown_effect/receipt": Case(
        HAPPENED,
        "An earlier run began this effect and left no receipt, and nothing can find out whether it happened.",
        "Look it up in the system that it changes{key}.",
        (
            Choice("done", "It happened", "It is not repeated. The next run gets the result that you give.", True),
            Choice("not_done", "It did not happen", "The next run carries it out."),
        ),
        "Give the effect a reconciler, which looks its key up after a crash.",
        subject="{step}",
    ),
    "unknown_effect/command": Case(
        HAPPENED,
        "A command cannot be replayed, and running it again may repeat an effect: {use}.",
        "Look at what the command changes, such as the remote repository, the server or the files.",
        (
            Choice("done", "Its work is done", "It does not run again. The agent gets status 0 and no output."),
            Choice("not_done", "Its work is not done, or a repeat does no harm", "The next run runs it again."),
        ),
        "If it does no harm to run this command twice, {declaration}.",
        subject="the command {call}",
    ),
    "unknown_effect/ended": Case(
        MAY_RUN,
        "A command has ended with {ending}. It cannot be replayed, because {use}, and running it again may repeat "
        "an effect.",
        "Decide whether the task still needs anything that the command has left, and what a repeat would do.",
        (
            Choice("not_done", "A repeat does no harm, or you have undone its work", "It runs again."),
            Choice(
                "done", "The task needs only its status and its output",
                "It does not run again. The agent gets those from the journal.",
            ),
        ),
        "If it does no harm to run this command twice, {declaration}.",
        subject="the command {call}",
    ),
    "unknown_effect/queue": Case(
        MAY_RUN,
        "The task has queued a job, or was about to, and cannot go on without knowing what has become of it.",
        "Find out from the queue and the agent's log whether a worker has taken the job since the restart.",
        (
            Choice(
                "not_done", "The job has died with the agent's process, or was never added",
                "It is added again. Its HTTP calls are replayed or reviewed, but its SQL and Redis commands may "
                "be repeated.",
            ),
            Choice(
                "done", "The job is still queued, or a worker has taken it since",
                f"It is not added again. {_GETS_RESULT}", takes_result=True,
            ),
        ),
        "Have the agent keep its queue in memory.",
        subject="the job of {call}",
    ),
    "unknown_effect/sql": Case(
        HAPPENED,
        "The run ended during the COMMIT, and the database cannot say whether it took effect.",
        _FIND_ROWS,
        _COMMIT,
        "Use Postgres, which can be asked whether a transaction has committed. " + _SQL_HARMLESS,
        subject="the commit of {call}",
    ),
    "unknown_effect/sql_replay": Case(
        HAPPENED,
        "A re-run has stopped before a COMMIT that it cannot replay, because {use}.",
        "Make sure that the agent uses the same database as before. " + _FIND_ROWS,
        _COMMIT,
        _SQL_HARMLESS,
        subject="the commit of {call}",
    ),
    "diverged": Case(
        MAY_SEND,
        "A re-run has taken another path than an earlier run that had already had an effect or an answer. Its new "
        "call was not sent, because it may repeat or contradict that effect.",
        "Look up what the earlier run has done in the system that the call goes to, and compare it with this "
        "call. Decide whether this call is the same action in other words, or one that is still needed.",
        (
            Choice(
                "done", "The earlier run has already done this, or it must not be done",
                "It is not sent. The agent gets the result that you give, or else the earlier call's answer, or "
                "else an empty one, and may report that the call succeeded. Without a result, this also holds for "
                "each later call that differs from a recorded effect only in the same JSON members or headers.",
                takes_result=True,
            ),
            Choice(
                "not_done", "It is needed in addition to what the earlier run did, or you have undone that",
                "The next run sends it, and its other new calls to that target, unless one may repeat an effect "
                "of the stopped run. Nothing earlier is undone.",
            ),
        ),
        _SAME_REQUEST,
    ),
    "diverged/fork": Case(
        MAY_SEND,
        "This task is a fork or a retry. The call may repeat an effect of the original task, so it was not sent.",
        "Look up what the original task has done in the system that the call goes to.",
        (
            Choice(
                "done", "The original task has already done this, or it must not be done",
                "It is not sent. The agent gets the result that you give, or else the original's answer, or else "
                "an empty one.", takes_result=True,
            ),
            Choice("not_done", "It is needed, whatever the original did", "The next run sends it for real."),
        ),
        _HARMLESS,
    ),
    "diverged/unused": Case(
        AS_IT_IS,
        "An earlier run made this effect. The re-run has ended its turn without it, so its result may not mention "
        "the effect or may contradict it. The client has not been told that the turn has ended.",
        "Look the effect up in the system that it went to{key}. Decide whether it may stay, or undo it there.",
        (
            Choice("done", "It may stay", "The next run may end without it. Nothing is sent."),
            Choice(
                "not_done", "You have undone it",
                "The sidecar forgets it and undoes nothing. If the next run asks for it, it is sent again.",
            ),
        ),
        _SAME_REQUEST,
        subject="the task, whose re-run has left out {call}",
    ),
    "diverged/sql": Case(
        MAY_SEND,
        "A re-run has taken another path than an earlier run that had already had an effect. Its new transaction "
        "was not committed, because it may write the same thing twice.",
        "Query the tables that the statements name for this task's rows: the earlier run's are there. Values are "
        "not stored, so decide from the statement whether a second write is a duplicate.",
        (
            Choice(
                "done", "The earlier run's rows are there and are enough",
                "It is not committed. The agent goes on as if it was, and the earlier values stay.",
            ),
            Choice(
                "not_done", "It is needed in addition to the earlier rows, or you have removed those",
                "The next run commits it, and its other new transactions. The earlier rows stay too.",
            ),
        ),
        "Make the agent write the same values in every run. " + _SQL_HARMLESS,
        subject="the commit of {call}",
    ),
    "diverged/sql_statement": Case(
        MAY_SEND,
        "A re-run has stopped before it used a database, because {use}. The statement has not run.",
        "Make sure that the agent uses the same database as before. Query the tables that the statement names for "
        "rows that this task's earlier run wrote: it will see them, and the agent may write them again.",
        (
            Choice(
                "not_done", "Those rows do no harm, or you have put them right",
                "The next run executes the statement, and commits its new transactions without asking.",
            ),
        ),
        "If it does no harm that a re-run repeats all of this database's writes, {declaration}.",
        subject="{call}, to the database as it is now",
    ),
    "diverged/sql_collision": Case(
        HAPPENED,
        "A re-run has stopped, because {use}. The two differ in a value, such as the name of the agent's process.",
        "Compare the earlier run's row with what the agent's log says of this one. If the row names the dead "
        "process, make sure that the agent has not handed its work to another.",
        (
            Choice(
                "done", "The earlier run's row will do for it",
                "The agent goes on as if it had written that row, which keeps its values.",
            ),
            Choice(
                "not_done", "It is another row",
                "The agent gets the database's error, and its new transactions commit without asking.",
            ),
        ),
        "Have the agent write the same values in each run, and so not the id of its process.",
    ),
    "diverged/redis": Case(
        MAY_SEND,
        "A re-run has stopped before it used a database, because {use}. The command has not been sent.",
        "Look at the keys that this task's earlier commands wrote; `dhp-sidecar calls` lists those. They are "
        "replayed, and are not sent again.",
        (
            Choice(
                "not_done", "The keys do no harm as they are, or you have put them right",
                "The next run uses the database as it is, and sends its new commands without asking.",
            ),
        ),
        "If Redis has lost data in a restart, set appendonly yes.",
        subject="{call}, to the database as it is now",
    ),
    "session_lost": Case(
        MAY_SEND,
        "This conversation's earlier calls may have left state in an MCP session, such as a login, an open page "
        "or a cart, and that session cannot be continued. Those calls are not made again. This call was not "
        "sent.",
        "Find out whether this call depends on anything that the earlier calls left in the server's memory.",
        (
            Choice("not_done", "It needs no such state", "The next run sends it in a new session."),
            Choice(
                "done", "It needs the lost state, and you have done its work yourself",
                f"It is not sent. {_GETS_RESULT}", takes_result=True,
            ),
        ),
        "Keep the server running during tasks, and have it mark tools that change nothing with readOnlyHint.",
        subject="{call}, in a new session",
    ),
    "unknown_origin": Case(
        HAPPENED,
        "The call was sent while several tasks were running, and did not name its task. If it is this task's, a "
        "re-run would make it twice. Each of those tasks gets this question before it runs again.",
        "Compare the request with this task's messages, and look it up in the system that it went to{key}.",
        (
            Choice("done", "It is this task's, and it happened", f"It is not sent again. {_GETS_RESULT}", True),
            Choice(
                "not_done", "It is another task's, or it did not happen",
                "The next run sends its own call, if it makes one.",
            ),
        ),
        "Give the sidecar --max-running 1, or have the agent copy the header DHP-Run to its calls. Under "
        "dhp-sidecar run --, it suffices that the task awaits the call, and no timer or background loop makes it.",
        subject="{call}, for this task",
    ),
    "workspace": Case(
        AS_IT_IS,
        "The task's files may not be in the state that its run expects: {call}.",
        "Look at the workspace. Find out who changed it, and whether it holds half-finished work of the lost run.",
        (
            Choice(
                "not_done", "The task should go back to its saved files",
                "The saved files are restored. Other changes are moved aside, and the log says where. If the "
                "files cannot be restored, the review comes back.",
            ),
            Choice(
                "done", "The directory is right as it is, with none of the lost run's changes left to be repeated",
                "Nothing is restored. The next run starts on the directory as it is then.",
            ),
        ),
        "Let nothing else write to the workspace during a task, or list such paths in --workspace-exclude. "
        "With {{context}} in the path of --workspace, each conversation has its own directory.",
        subject="the task, whose files are in doubt",
    ),
    "stored_session": Case(
        AS_IT_IS,
        "A re-run sends the task's messages again, but the framework's session cannot be set back to where the "
        "task began: {call}. If it holds a question, the agent may take the first message for the answer.",
        "Open the session in the framework's store. Look for a pending question, and for what keeps it from being "
        "set back.",
        (
            Choice(
                "not_done", "You have removed the cause, for example by bringing the store back",
                "The next run tries again to set the session back. If it cannot, the review comes back.",
            ),
            Choice(
                "done", "The cause stays, and the session has no pending question",
                "The next run starts on the session as it is, and may see the lost run's half turn twice.",
            ),
        ),
        "Keep sessions in a store that lasts and keeps its history, and let one task at a time write to each.",
        subject="the task, whose session cannot be set back",
    ),
    "stored_session/shared": Case(
        AS_IT_IS,
        "The agent was restarted, and {call}. Its answer may be wrong without those turns.",
        "Read the task's message, and decide whether it depends on anything that the agent was told before.",
        (
            Choice("done", "It needs no earlier turn", "The task runs without them, and is flagged as forgotten."),
            Choice(
                "not_done", "It failed only for the agent's new tasks, and you have restarted the agent since",
                "The next run tries again to rebuild the history. If it cannot, the review comes back.",
            ),
        ),
        "Keep each contextId's state apart, in a store. `dhp-sidecar show` names what hinders a turn's replay.",
        subject="the task, without the agent's earlier turns",
    ),
    "open_question": Case(
        AS_IT_IS,
        "The agent has asked a question, and may keep it in a place that is not recorded: {call}. A re-run sends "
        "the task's first message again, and the agent could take that for the answer.",
        "Look at what that place holds of this conversation. A run that was stopped in the middle of a turn may "
        "have used the question up, or asked another: then set the place back first. If the place is the agent's "
        "memory, a restart sets it back to before the task. Either answer also accepts a loss of earlier tasks.",
        (
            Choice(
                "done", "The question that the client's last message answers is pending, or you have put it back",
                "The agent gets only that message. It lacks any history that it kept only in memory, so the task "
                "is flagged as forgotten.",
            ),
            Choice(
                "not_done",
                "The place keeps no conversations, or has this one as it was before the task's first message",
                "The agent gets the task's first message again, and then the client's answers.",
            ),
        ),
        "Keep questions in a recorded database or in a framework's session.{if_no_question}",
        "The agent has gone past its question and you cannot set that back, or you cannot tell",
        subject="the task, whose agent may still hold a question",
    ),
    "secret_reused": Case(
        MAY_RUN,
        "A re-run was given a random secret that an earlier run had drawn, and used it with other content in "
        "{call}. Using a key or a nonce twice can break encryption, so that was not sent.",
        "Find out whether something that the earlier run has sent depends on the old secret.",
        (
            Choice(
                "not_done", "A new secret does no harm",
                "The next run draws a new one. A call with it that differs from an earlier effect is held again.",
            ),
        ),
        "Draw the secret and use it inside one function that is decorated with @recorded.",
        subject="the task, with a new secret",
    ),
    "secret_reused/unchecked": Case(
        AS_IT_IS,
        "A re-run would be given a random secret that an earlier run had drawn. The agent {call}, which is not "
        "recorded, so it might use that secret there with other content. That can break encryption.",
        "Find out what the agent's code does with its random bytes.",
        (
            Choice("done", "It has drawn only ids and tokens", "The next run gets the same ones."),
            Choice(
                "not_done", "It has drawn a key or a nonce",
                "The next run draws a new one. A call with it that differs from an earlier effect is held again.",
            ),
        ),
        "Use a UUID as an id. Draw a nonce and use it inside one function that is decorated with @recorded.",
        subject="the task, which may have drawn a key or a nonce",
    ),
    "secret_shared": Case(
        AS_IT_IS,
        "The agent has kept a random secret that was replayed to another run, and used it in this one. Using a "
        "key or a nonce twice can break encryption, so that was not sent.",
        "Find the value in the agent's code: it is drawn during a task and then kept in a global or a cache.",
        (
            Choice("done", "It is an id or a token that all tasks may use", "The next run sends it."),
            Choice(
                "not_done", "It is a key or a nonce, and you have restarted the agent",
                "The next run has a new one. Without a restart, the review comes back.",
            ),
        ),
        "Draw a value that tasks share when the agent starts, and not during a task.",
        subject="the task, which shares the secret in {call}",
    ),
    "not_recorded_here": Case(
        MAY_RUN,
        "The task had effects on targets that this sidecar does not record, so a re-run here would repeat them.",
        "Compare the --record-* and --workspace options of the group's sidecars. Restart those that lack one.",
        (
            Choice(
                "resolve", "Every sidecar has those options now, or repeating the effects does no harm",
                "A new run starts, and this is not checked again: a sidecar without them repeats the effects.",
            ),
        ),
        "Give every sidecar of the group the same --record-* and --workspace options.",
        subject="the task, whose effects this sidecar does not record",
    ),
    "unrecorded": Case(
        MAY_RUN,
        "The agent {use}, which is not recorded. A re-run does that again.",
        _FIND_USES,
        _REPEAT,
        "Do that in a Python function that --record-function names or that has the decorator @recorded, or keep "
        "files in --workspace. If a repeat does no harm, {declaration}.",
        subject="the task, which repeats what is not recorded",
    ),
    "unrecorded/cut": Case(
        MAY_RUN,
        "In the interrupted tool, or in plain code after a model call, the agent {use}, which is not recorded. "
        "That code runs again. Finished tools do not.",
        "Look there for what that code has changed, and undo what must not happen twice. Leave the changes of "
        "finished tools as they are.",
        (Choice("resolve", "A repeat does no harm, or you have undone the changes", _RESUME),),
        _RECORD_USES,
        subject="the task, which repeats its interrupted tool",
    ),
    "unrecorded/burst": Case(
        MAY_RUN,
        "The sidecar ended while the agent {use} in a burst. The last of those writes may be missing from the "
        "journal, and a re-run would make them again.",
        "Look there for writes after the last one in dhp-sidecar calls. Undo those that must not happen twice.",
        _REPEAT,
        "If a repeat does no harm, {declaration}.",
        subject="the task, which may repeat its last writes",
    ),
    "unrecorded/signed": Case(
        MAY_RUN,
        "In a finished tool the agent {use}, which is not recorded. A resume would skip that tool, but the "
        "agent's signature covers its model requests, so the model cannot be given the tool's result.",
        _FIND_USES,
        _REPEAT,
        "Give the agent an API key for its model in place of AWS credentials.",
        subject="the task, which repeats what is not recorded",
    ),
    "unrecorded/missing": Case(
        MAY_RUN,
        "In a finished tool the agent {use}, which this host lacks. A resume does not run that tool again.",
        "Copy those files to this host.",
        (Choice("resolve", "The files are there, or the task does not need them", _RESUME),),
        "Keep the agent's files on a volume that every host has, or in --workspace.",
        subject="the task, whose files are missing",
    ),
    "unrecorded/undone": Case(
        MAY_RUN,
        "The restarted agent has repaired the task's job, and {use}, as the task had done before. If that was a "
        "refund, the task's work would be free, because a resume does not make its change again.",
        "Look at that number. If the task's change has been undone, make it again.",
        (Choice("resolve", "The number has the task's change", _RESUME),),
        "Have start-up code refund a job only if the task has ended.",
        subject="the task, whose change may have been undone",
    ),
    "unrecorded/memory": Case(
        MAY_RUN,
        "A resume must skip a finished round, because the agent {use} there. That round may also have left "
        "something in the agent's memory, such as a cart's item, which is now lost.",
        "Compare the tools' results in dhp-sidecar calls with what the task has yet to do.",
        (Choice("resolve", "The task needs nothing from that memory", _RESUME),),
        _RECORD_USES,
        subject="the task, whose agent has lost memory",
    ),
    "unrecorded/placeless": Case(
        MAY_RUN,
        "The re-run has sent a model request that fits no place in its recorded loop. The model may order a "
        "finished tool again, in which the agent {use}.",
        _FIND_USES,
        _REPEAT,
        _RECORD_USES,
        subject="the task, which may repeat a finished tool",
    ),
    "unrecorded/unobserved": Case(
        MAY_RUN,
        "The agent has no hook, or went on while its sidecar was down. A re-run repeats all that it did apart "
        "from its recorded calls.{seen}",
        _FIND_USES,
        _REPEAT,
        "Start a Python or Node agent with dhp-sidecar run -- COMMAND. If all that the agent does is recorded or "
        "safe to repeat, give every sidecar --unrecorded rerun.",
        subject="the task, which was not observed",
    ),
    "unconfirmed": Case(
        MAY_ACT,
        "The task was stopped before its next effect, because {use}.",
        "Read its message with dhp-sidecar show. Compare it with the other task's, or the two commands.",
        (Choice("resolve", "It is an order of its own, and is meant for this agent", _RUN_AGAIN),),
        "Have a client send its credentials or a contextId, or repeat a random messageId. Give the sidecar a "
        "--group before you change its agent's command.",
        "It repeats another task, or is another agent's",
        subject="the task's next effect",
    ),
    "unread_result": Case(
        IS_COMPLETE,
        "The agent completed the task, but its stored Task, which may hold more output, cannot be read.",
        "Read the output in the task's journal, and compare it with what the client asked for.",
        _ACCEPT,
        "If the agent always streams all its output, set DHP_SIDECAR_AGENT__STREAMS_EVERYTHING=true.",
        subject="the output that the agent has streamed",
    ),
    "unproven_end": Case(
        IS_COMPLETE,
        "Two runs closed their streams at the same point without a terminal status. Either the agent ends its "
        "tasks that way, or it has crashed there twice.",
        "Read the output in the task's journal, and look for a crash in the agent's log.",
        _ACCEPT,
        "If the agent ends its tasks that way, set DHP_SIDECAR_AGENT__OMITS_TERMINAL_STATUS=true.",
        subject="the output that the agent has streamed",
    ),
    "no_progress": Case(
        MAY_RUN,
        "The run is alive but makes no progress: it has sent no event and made no call for too long.",
        "Find out from the agent's log what the run waits for.",
        (Choice("resolve", "The cause is gone, or you have raised the limit", _RUN_AGAIN),),
        "If such silence is normal, raise DHP_SIDECAR_AGENT__PROGRESS_LIMIT_S (default: 1800).",
        subject="the task, which makes no progress",
    ),
    "no_progress/hung": Case(
        MAY_RUN,
        "The agent has stopped answering in two runs of this task. It hangs, or it blocks in a long step.",
        "Find out from the agent's log where it stops. Without a change, it will stop there again.",
        (Choice("resolve", "The cause is gone, or you have restarted with the higher limit below", _RUN_AGAIN),),
        "If it only blocks in a long step, raise DHP_SIDECAR_AGENT__HANG_LIMIT_S (default: 240).",
        subject="the task, whose agent has hung twice",
    ),
    "approval": Case(
        MAY_ACT,
        "A worker asks for approval before it acts. Without an answer in time, the request is denied.",
        "Read what it asks for. The one who asked cannot answer.",
        (
            Choice("done", "You allow it", "The worker carries the action out."),
            Choice("not_done", "You deny it", "The worker is told so, and does not act."),
        ),
        "If this class of action needs no approval, leave it out of the handoff's approvals.",
        subject="{action}",
    ),
    "bad_evidence": Case(
        MAY_RUN,
        "The journal fails verification, so no worker may continue it.",
        "Look for a backup from before the damage. This command names the damage: {verify}",
        (
            Choice(
                "restore", "You have such a backup, and have stopped every sidecar, worker and supervisor",
                f"The whole store is replaced: {RESTORE_WARNING}. On Postgres, use the database's own tools.",
            ),
        ),
        "Let only dhp-sidecar and its library write to the store.",
        "You have no such backup, or the other tasks must not go back",
        subject="the task, whose journal is damaged",
    ),
}  # fmt: skip

_UNKNOWN: Final = Case(
    MAY_RUN, "This release does not know the reason.", "Use a newer dhp-sidecar.", (), "", subject="the task"
)
_REMINDER: Final = (
    "You have allowed this in the last review, and the stopped run has done it again: {} If you had undone its "
    "changes, undo them again before you answer."
)
_END: Final = "The task ends as failed, and its client is told why. Nothing is sent or undone."


def case_of(review: Mark, mark: Mark) -> Case:
    """Returns the words for one mark of a review. A review without marks has the empty one."""
    reason, call = mark.get("reason", review.get("reason")), str(mark.get("call", ""))
    is_sql, about = kind_of_entry(mark) is StepKind.SQL, mark or review
    variants = {
        "unused": "happened" in mark,
        "sql_collision": mark.get("use") == COLLIDES,
        "sql_statement": is_sql and "use" in mark,
        "sql_replay": is_sql and "use" in mark,
        "sql": is_sql,
        "queue": OWN_QUEUE in mark.get("because", ()),
        "redis": kind_of_entry(mark) is StepKind.REDIS and "use" in mark,
        "ended": "status" in mark,
        "command": "use" in mark or kind_of_entry(mark) is StepKind.COMMAND,
        "shared": "shared" in mark,
        "unchecked": "unchecked" in mark,
        "fork": "fork" in review,
        "hung": "hung" in about,
        "unobserved": "unobserved" in about,
        str(about.get("cause")): "cause" in about,
        "receipt": not call,
    }
    names = (*(f"{reason}/{name}" for name, holds in variants.items() if holds), reason)
    return next((CASES[name] for name in names if name in CASES), _UNKNOWN)


def is_condition(review: Mark, mark: Mark) -> bool:
    """Returns whether a mark asks only if the task may go on. Its yes is stored as ``not_done``."""
    return bool(mark) and [choice.answer for choice in case_of(review, mark).choices] == ["resolve"]


def replied(review: Mark, mark: Mark, answer: str) -> str:
    """Returns a step's question with the reply that ``done`` or ``not_done`` is to it."""
    question = case_of(review, mark).question
    is_no = answer == QUESTIONS[question] and not is_condition(review, mark)
    return f"{question} {'No' if is_no else 'Yes'}"


def takes_response(mark: Mark) -> bool:
    """Returns whether a step's agent reads the status, the headers and the body of its answer."""
    return (
        "call" in mark
        and str(mark.get("step")).startswith("call-")
        and kind_of_entry(mark) in (StepKind.HTTP, StepKind.MODEL)
    )


def summary(review: Mark) -> str:
    """Returns what happened, for a review's ``detail``."""
    marks = review.get("effects") or [{}]
    return " ".join(dict.fromkeys(_happened(review, mark) for mark in marks))


def _happened(review: Mark, mark: Mark) -> str:
    return (mark or review).get("detail") or case_of(review, mark).happened.format_map(_words(mark or review))


def described(review: Json) -> Json:
    """Returns the body of a ``review`` entry with its ``detail``."""
    return review | {"detail": summary(review)}


def places(paths: Sequence[str]) -> str:
    """Returns in words the places at which a call differs from its recording."""
    return ", ".join(_PLACES.get(each, each) for each in paths)


def advice(task: str, review: Mark, options: Sequence[str] = ()) -> Json:
    """Returns all that an operator needs to answer a review. Its texts hold users' text, unescaped.

    Args:
        task: the task's id.
        review: the body of its ``review`` entry, with its ``number`` among the task's reviews.
        options: the arguments with which a command reaches the task's store and sidecar.

    Returns:
        ``questions``, each with its ``choices``; for several questions, the ``commands`` that answer them all;
        ``otherwise``, the choice that ends the task; and ``reminders`` of the earlier answers that still apply.
        A choice has a ``command`` if it is enough by itself.
    """

    def command(action: str, *words: str) -> str:
        names_review = action.startswith("review") and review.get("number", 1) > 1
        return command_line(
            action, [task, *["--review", str(review.get("number"))] * names_review, *words], options
        )

    marks = review.get("effects") or [{}]
    questions = [_question(review, each, command("verify")) for each in marks]
    choices = [each["choices"] for each in questions]
    commands = []
    if len(questions) == 1:
        for each in choices[0]:
            each["command"] = command(
                f"review {'accept' if each['answer'] == 'accept' else 'resolve'}", *each["arguments"]
            )
    elif prod(map(len, choices)) <= _COMBINED_MAX:
        commands = [
            command("review resolve", *(w for c in one for w in c["arguments"])) for one in product(*choices)
        ]
    else:  # nobody must paste a guess, so this one is refused until it is completed
        commands = [command("review resolve", "ANSWERS")]
    is_the_only_no = len(marks) == 1 and all(each["reply"] == "Yes" for each in choices[0])
    otherwise = {
        "reply": "No" if is_the_only_no else "",
        "when": (case_of(review, marks[0]) if is_the_only_no else _UNKNOWN).otherwise,
        "then": _END,
        "command": command("fail", "--why", "stopped by an operator"),
    }
    if review.get("reason") == "bad_evidence":  # every order would add an entry
        choices[0][0]["command"] = command_line("restore", ["--force", "BACKUP"], options)
        otherwise |= {"then": _ABANDON, "command": command("show", "--all")}
    reminders = [_REMINDER.format(_happened(review, mark)) for mark in review.get("allowed", ())]
    ending = otherwise if all(choices) else None
    return {"questions": questions, "commands": commands, "otherwise": ending, "reminders": reminders}


def command_line(action: str, words: Sequence[str], options: Sequence[str]) -> str:
    """Returns a command, ready to paste. One that needs no sidecar gets only the store's ``options``."""
    if action in ("show", "review show", "verify", "restore"):
        pairs = zip(options[::2], options[1::2], strict=True)
        options = [word for pair in pairs if pair[0] in _STORE_FLAGS for word in pair]
    return " ".join(map(quoted, (PROGRAM, *action.split(), *words, *options)))


def _question(review: Mark, mark: Mark, verify: str) -> Json:
    case, words, step = case_of(review, mark), _words(mark or review), mark.get("step")
    differs = [*mark.get("because", ())]
    where = places(mark.get("differs", ()))
    is_said = bool(differs) and (where in differs[-1] or kind_of_entry(mark) is StepKind.SQL)
    if where and not is_said:
        differs.append(f"it differs from the earlier call at {where}")
    if "skipped" in mark:
        differs.append(f"the re-run has skipped {', '.join(mark['skipped'])}")
    happened = _happened(review, mark)
    if review.get("asked") is not None:
        happened += f" It asks with {write(review['asked']).decode()}"
    return {
        "step": step,
        "question": f"{case.question} ({case.subject.format_map(words)})",
        "happened": happened,
        "differs": differs,
        "check": case.check.format(**words, verify=verify),
        "choices": [
            each._asdict()
            | {"reply": case.reply(each), "arguments": _arguments(case.reply(each), step)}
            | ({"answer": "not_done"} if is_condition(review, mark) else {})
            for each in case.choices
        ],
        "avoid": case.avoid.format_map(words),
        "takes_response": takes_response(mark),
    }


def _arguments(reply: str, step: str | None) -> list[str]:
    flag = f"--{reply.lower()}"
    return [] if step is None else [f"{flag}={step}"] if step.startswith("-") else [flag, step]


def _words(mark: Mark) -> dict[str, str]:
    call, step = str(mark.get("call", "")), str(mark.get("step", ""))
    is_http = kind_of_entry(mark) in OVER_HTTP
    shown = call.partition(" ")[2] if kind_of_entry(mark) is StepKind.COMMAND else call
    declaration = _declaration(mark, call)
    idempotent = declaration.replace("--record-repeatable", "--record-idempotent")
    ignore = (
        'If a value that differs does not tell calls apart, leave it out with @recorded(ignore="NAME"), or with '
        ":ignore=NAME in --record-function. "
    )
    return {
        "call": f"SQL {mark['statement']}" if "statement" in mark else shown,
        "step": step,
        "ending": f"status {mark.get('status')}",
        "action": step.partition(": ")[2],
        "use": mark.get("use", "its outcome is not known"),
        "seen": f" It was seen that the agent {mark['use']}." if mark.get("use") else "",
        "key": f", by its request or its idempotency key {mark['key']}" if mark.get("key") and is_http else "",
        "declaration": declaration,
        "idempotent": f"If the server honours Idempotency-Key, {idempotent}. " if is_http else "",
        "ignore": ignore if kind_of_entry(mark) is StepKind.FUNCTION else "",
        "if_no_question": f" If that place never holds a question, {declaration}." if "place" in mark else "",
    }


def _declaration(mark: Mark, call: str) -> str:
    """Returns how to declare that a call or a use may be repeated."""
    start = "start the sidecar with"
    if kind_of_entry(mark) is StepKind.FUNCTION:
        return (
            "add :repeatable to the function's --record-function, or decorate it with @recorded(repeatable=True)"
        )
    if "places" in mark or "place" in mark:
        return f"{start} {repeatable_option(mark['places'] if 'places' in mark else [mark['place']])}"
    if kind_of_entry(mark) is StepKind.SQL:
        database = _place_pattern(mark.get("database", "DATABASE"))
        if not (mark.get("reason") == "diverged" and "use" in mark):
            return f"{start} --record-repeatable {quoted(database)}"
        # A repeatable database is still replayed. Without a scheme, HOST:PORT/NAME is read as a URL.
        scheme = "" if database.startswith("/") else "postgresql://"
        return f"{start} --record-except {quoted(scheme + database)} --record-repeatable {quoted(database)}"
    return f"{start} {_call_option(mark, call)}"


def _call_option(mark: Mark, call: str) -> str:
    """Returns the option for a request, a mail or a command. Labels have no secrets, and a command's is cut."""
    name = call.partition(" ")[2]
    is_command = kind_of_entry(mark) is StepKind.COMMAND
    is_cut = is_command and len(name) >= _COMMAND_LABEL_MAX
    earlier = (each.partition(" (")[2].removesuffix(")") for each in mark.get("skipped", ()))
    varied = next(filter(None, (_with_changes_marked(call, each, is_cut=is_cut) for each in earlier)), "")
    text = varied.partition(" ")[2] or name
    if is_command:
        pieces = (re.sub(r"(\[[a-z]*)?\Z", _REDACTED, text, count=1) if is_cut else text).split(_REDACTED)
    else:
        is_whole_server = kind_of_entry(mark) in (StepKind.MAIL, StepKind.REDIS)
        pieces = (text.partition("#")[0] if is_whole_server else text).split("*")
    pattern = "@commands#" * is_command + "*".join(map(_glob, pieces))
    if varied:
        return f"--record-repeatable {quoted(pattern.replace(_CHANGED, '*'))}"
    option = _option([pattern])
    if is_command and " " not in name:  # a sidecar that stores no requests keeps only this word
        return f"{option} and add the arguments of the command to that, if it has any"
    return option + " and write * for any part that changes" * (is_command and mark.get("reason") == "diverged")


def _with_changes_marked(label: str, earlier: str, *, is_cut: bool) -> str:
    """Returns a label with ``_CHANGED`` for each number or id that differs from an earlier run's.

    It returns "" if there is none, or if the two differ in anything else, such as a word, a host or a program.
    """
    if re.split(r"[ :/=]", label)[:2] != re.split(r"[ :/=]", earlier)[:2]:
        return ""
    new, old = (re.findall(rf"{_IP_ADDRESS}|\w+|\W", each) for each in (label, earlier))
    if is_cut:  # a longer number moves the cut
        count = min(len(new), len(old)) - 1
        old = old[:count] + new[count:]
    changed = [one + other for one, other in zip(new, old, strict=False) if one != other]
    if len(new) != len(old) or not changed or not all(re.fullmatch(r"\w*\d\w*", each) for each in changed):
        return ""
    return "".join(one if one == other else _CHANGED for one, other in zip(new, old, strict=True))


def avoided(call: str, database: str = "DATABASE", kind: StepKind | None = None) -> str:
    """Returns how to declare a call repeatable that differs in a re-run, from its label."""
    return _declaration({"reason": "diverged", "database": database, "call": call, "kind": kind}, call)


def repeatable_option(names: Iterable[str]) -> str:
    """Returns in words the ``--record-repeatable`` that covers some paths or addresses, in later runs too."""
    return _option([*map(_place_pattern, names)])


def declared(names: Iterable[str]) -> str:
    """Returns the argument of ``--record-repeatable`` for some paths or addresses, for a shell."""
    return _argument(map(_place_pattern, names))


def _option(patterns: Sequence[str]) -> str:
    """Returns an option, and a wider one if it has a number.

    Only the user knows whether that is a process id or an amount, and a random port or a database's.
    """
    exact, wider = _argument(patterns), _argument(map(_with_any_number, patterns))
    other = (
        f" (or, if its number changes from run to run and any other is as harmless, --record-repeatable {wider})"
    )
    return f"--record-repeatable {exact}" + other * (wider != exact)


def _argument(patterns: Iterable[str]) -> str:
    return quoted(",".join(dict.fromkeys(patterns)))


def _place_pattern(name: str) -> str:
    """In a path, an id stands for any other: the next conversation's file has another."""
    return _with_any_id(_glob(name)) if name.startswith("/") else _glob(name)


def _with_any_id(pattern: str) -> str:
    return _ID.sub(lambda found: re.sub(r"[^-]", "?", found[0]), pattern)


def _with_any_number(pattern: str) -> str:
    """Widens the numbers and ids in a path or a command, and a local port that the system may have picked."""
    host = re.sub(r"(?s)(?:@|(?<![:/])/).*", "", pattern)
    rest = _NUMBER.sub(lambda found: found[1] or _ANY_NUMBER, _with_any_id(pattern.removeprefix(host)))
    return _PICKED_PORT.sub(lambda found: found[0].removesuffix(found[1]) + _ANY_PICKED_PORT, host) + rest


def _glob(text: str) -> str:
    """Returns the pattern for a text. A comma would end it."""
    return re.sub(r"[*?\[]", r"[\g<0>]", text).replace(",", "?")


def quoted(word: str) -> str:
    """Returns a word for a shell, on one line and without control characters."""
    if word.isprintable():
        return shlex.quote(word)
    data = word.encode(errors="surrogatepass")
    return "$'" + "".join(chr(b) if 32 <= b < 127 and chr(b) not in "'\\!" else f"\\{b:03o}" for b in data) + "'"
