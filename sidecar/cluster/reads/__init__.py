"""Reads and subscriptions that other hosts serve, for journals that are missing or behind on this host."""
