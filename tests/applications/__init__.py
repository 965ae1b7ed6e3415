"""Whole applications from PyPI and npm, unchanged, killed in every model call and inside every tool.

``catalog`` says how to install and start each one, and ``world`` is the model and the shop that it talks to.
``trial`` runs it once, and ``report`` compares that run with the run alone.
"""
