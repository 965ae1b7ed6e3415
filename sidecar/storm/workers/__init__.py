"""``dhp-chaos``: the chaos test that kills the workers and supervisors of one store and checks the outcome.

    command    the command and its rounds
    plan       the seeded jobs and kill schedule
    life       the worker and supervisor processes
    notes      the workers' progress log and payment log
    world      kills and restarts
    journals   the store's contents, read with plain SQL
    judge      lost, repeated and stuck jobs, and the cost of each kill
    report     the statistics

The workers use the public ``sidecar.worker`` API; the checks use none of the product's code.
"""
