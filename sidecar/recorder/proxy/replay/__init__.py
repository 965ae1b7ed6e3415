"""Turns recordings into responses, and checks that a replayed secret does not leave with other content."""
