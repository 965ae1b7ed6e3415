"""Finds the recording of a call that has no exact match, and turns recordings into responses."""
