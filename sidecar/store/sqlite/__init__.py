"""The SQLite implementation of the store protocols of ``sidecar.base.ports``.

``store`` serves a sidecar's event loop, and ``blocking`` serves workers and commands. All SQL of the server is
here.
"""
