"""Imported by the sidecars' fork server, to do once what each sidecar would repeat at its start."""

from starlette.routing import compile_path

from sidecar import cli
from sidecar.worker.api.http import PREFIX, ROUTES

# These fill the cache of compiled regular expressions.
cli.build()
for _, path in ROUTES.values():
    compile_path(path.removeprefix(PREFIX))
