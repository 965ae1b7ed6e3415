"""Starts child processes: with the hook, with their run, and as recorded commands."""
