"""The schema revisions, one module each.

A module is named after its revision id. ``database.SCHEMA_HEAD`` names the newest.
"""
