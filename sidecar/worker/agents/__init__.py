"""Helpers for A2A agents behind a sidecar: checkpoints, approvals, the card's declaration and ``@recorded``."""
