"""The A2A side of a handoff, as pure functions over A2A JSON.

This package holds the protocol's constants, validates requests and events, rewrites ids and agent cards, and folds
events into a Task. It also reconciles the output of a re-run with the output that clients have already received.
"""
