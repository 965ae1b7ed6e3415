"""Mutations of the run machine. ``WRONG_RESULTS`` undo the fixes of results that a real sidecar once produced."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Edit, Mutation, Worlds

RULES, TRANSITIONS, TABLE = "bridge.run.rules", "bridge.run.transitions", "bridge.run.machine"
NO_STORE = "return is_denied"

WRONG_RESULTS = (
    Mutation(
        "a second answer is refused, and sent all the same",
        "refused messages are unused",
        (
            Edit(
                TRANSITIONS,
                "return run, [do.RefuseMessage(command.request, ALREADY_ANSWERED)]",
                "return _queue(run, command.request), [do.RefuseMessage(command.request, ALREADY_ANSWERED)]",
            ),
        ),
        Worlds(on=("rival_answers", "agent_slow")),
    ),
    Mutation(
        "the stored Task is not read when the stream had a result",
        "results are complete",
        (Edit(RULES, "not turn.has_result or not facts.streams_everything", "not turn.has_result"),),
        Worlds(on=("stored_result",)),
    ),
    Mutation(
        "a clean close after a whole artifact completes the task",
        "results are complete",
        (Edit(RULES, "if (missing.same_process or facts.omits_terminal_status) and (", "if ("),),
        Worlds(on=("agent_restart",)),
    ),
    Mutation(
        "two runs that end alike complete the task",
        "results are complete",
        (Edit(RULES, "return has_lived and ends_alike(", "return ends_alike("),),
        Worlds(on=("agent_restart",)),
    ),
    Mutation(
        "a failed read of the stored Task completes the task",
        "results are complete",
        (Edit(RULES, NO_STORE, f"{NO_STORE} or unread.error is ReadError.OTHER"),),
        Worlds(on=("stored_result", "request_lost")),
    ),
    Mutation(
        "a stored Task that lags completes the task",
        "results are complete",
        (Edit(RULES, NO_STORE, f"{NO_STORE} or unread.error is ReadError.LAGGING"),),
        Worlds(on=("stored_result", "agent_slow")),
    ),
    Mutation(
        "a restarted agent's denial of its Task completes the task",
        "results are complete",
        (Edit(RULES, " and unread.same_process and run.pause_ms >= LAG_MS", ""),),
        Worlds(on=("stored_result", "agent_restart")),
    ),
)

DOUBTS = (
    Mutation(
        "a doubt is overruled without a cancel",
        "a doubt is reviewed",
        (Edit(TRANSITIONS, "and not facts.cancel_pending):", "and facts.cancel_pending):"),),
        Worlds(story="rare_runs"),
    ),
)
