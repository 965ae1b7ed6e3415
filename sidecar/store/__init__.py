"""Storage for journals, task views and sessions. This is the only package that contains SQL.

The rest of the sidecar uses a store through the protocols in ``sidecar.base.ports`` and opens it with
``backends.backend_for``. This module imports nothing, so a database's libraries load only when it is opened.
"""
