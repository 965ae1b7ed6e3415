"""The schema revisions, one module each.

A module is named after its revision id. ``engine.SCHEMA_HEAD`` names the newest.
"""
