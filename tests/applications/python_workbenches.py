"""Assistants and workbenches in Python, each with the configuration that its manual asks of a user."""

ALL = ()
