"""Running a task again as a new one.

``copies`` decides what a fork takes from its original, and ``retries`` what the retry of a dead letter takes.
``comparison`` decides whether a test run equals its export.
"""
