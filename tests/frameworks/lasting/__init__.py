"""Agents that keep their sessions in a database, insert rows and send mail. ``__main__`` kills them at random."""
