"""Execution of an owned handoff: calling the agent, turning its events into journal entries and ending the run."""
