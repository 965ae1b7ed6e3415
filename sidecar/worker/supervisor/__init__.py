"""The ``dhp-supervisor`` program, which monitors a workers' store.

It records the handoffs of dead workers as orphans, ends handoffs that are out of attempts or past their deadline,
and can start a worker for each orphan. Recovery does not depend on it, because a worker that claims a handoff
checks for itself whether the owner is alive.
"""
