"""The rules for every recorded step of a run: whether to replay it, send it, hold it for a review or refuse it.

``history`` is what earlier runs saw, and ``machine`` decides from it. Each module of ``kinds`` describes one kind
of step, and the machine imports none of them.
"""
