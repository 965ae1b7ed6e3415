"""The conformance checks, grouped by subject. ``catalog`` lists them all."""
