"""Diagnostic and test commands: ``doctor``, the chaos tests and the conformance suite for workers' stores.

A running sidecar uses none of them.
"""
