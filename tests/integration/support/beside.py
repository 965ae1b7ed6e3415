"""``beside.py COMMAND``: starts a command with the hook, for a sidecar with routes and hosts but no keeper.

Tests use it where one process forks many agents. It takes the sidecar's ``DHP_SIDECAR_RECORD*`` variables.
"""

import os
import sys

from sidecar import hook
from sidecar.base.config import load
from sidecar.recorder.proxy.routes import Routes
from sidecar.recorder.proxy.startup import environment
from sidecar.recorder.proxy.startup.credentials import ProxyCredentials

env = dict(os.environ)
record = load({}, env).record
grant, routes = (
    ProxyCredentials(record, env).grant,
    Routes(record.upstreams(), record.recorded_hosts(), record.port),
)
env |= environment.route_variables(record, env) | environment.proxy_variables(routes, grant, env)
env |= hook.environment(env) | environment.proxy_of_hook(record, routes, grant)
os.execvpe(sys.argv[1], sys.argv[1:], env)
