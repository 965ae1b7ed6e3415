"""Runs published coding agents against a fake model, and kills them in the middle of a task.

``catalog`` has one row for each agent, ``models`` the providers' APIs, ``task`` the repository and its checks, and
``kills`` the sidecar and the kills. ``comparison`` compares a task alone with one under a sidecar.
"""
