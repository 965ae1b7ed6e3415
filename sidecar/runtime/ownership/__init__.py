"""Ownership of handoffs: claims, the registry of owned handoffs, and each owner with its inbox and outbox."""
