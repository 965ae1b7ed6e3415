"""The network variables of a child process: the sidecar's, adapted to those that the agent has changed."""

from __future__ import annotations

import json
import os
import posix

from .. import proxy, runs, system, variables
from ..lazy import Mapping
from ..patching import log_once

_CA_VARIABLES = (
    "SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "AWS_CA_BUNDLE", "GIT_SSL_CAINFO",
    "HTTPLIB2_CA_CERTS", "NODE_EXTRA_CA_CERTS",
)  # fmt: skip
_EXCEPTIONS = ("NO_PROXY", "no_proxy")
_BEGIN = b"-----BEGIN CERTIFICATE-----"


def network_variables(env: Mapping[str, str], function: str = "") -> dict[str, str]:
    """Returns the variables to add to a child's environment.

    Args:
        env: the environment that the program has given it.
        function: the token of the ``@recorded`` function that starts it, or "".
    """
    if not variables.at_start:
        return {}
    hidden = variables.parse(env.get(variables.HIDDEN) or "{}")
    own = {name: env.get(name) for name in (*variables.at_start, "all_proxy", "ALL_PROXY")}
    # The sidecar's values may have been added once already.
    own |= {name: shown for name, (sidecars, shown, _) in hidden.items() if env.get(name) == sidecars}
    first = {name: users for name, (_, _, users) in variables.at_start.items()}
    ours = {name: sidecars for name, (sidecars, _, _) in variables.at_start.items()}
    chosen = {name: value for name, value in ours.items() if own[name] == first[name] or name in _EXCEPTIONS}
    _drop(chosen, *_CA_VARIABLES)
    has_new_exceptions = any(own.get(each) != first.get(each) for each in _EXCEPTIONS)
    bundles = _bundles(own, first, ours)
    chosen |= bundles or {}
    for scheme in ("http", "https"):
        names, users = (f"{scheme}_proxy", f"{scheme.upper()}_PROXY"), _proxy_of(scheme, own)
        url = proxy.URL.replace("//agent:", f"//{function}:") if function else _with_user_of(ours[names[0]])
        if bundles is None or has_new_exceptions or users != _proxy_of(scheme, first):
            exceptions = own.get("no_proxy") or own.get("NO_PROXY") or ""
            settings = {"proxy": users, "no_proxy": exceptions, "own_cas": bundles is None}
            url = url.replace("@", f".{proxy.encoded(settings)}@")
        chosen |= dict.fromkeys(names, url)
        if users.startswith("socks") and not proxy.OFFLINE:
            log_once("the calls of programs without the hook are not protected, because they use a SOCKS proxy")
            _drop(chosen, *names)
    # A proxy's URL may hold a password that the agent has removed for this child.
    first |= {name: "changed" for name in first if "@" in (first[name] or "") and own[name] != first[name]}
    listed = {name: [chosen.get(name, ours[name]), own[name], first[name]] for name in ours}
    return chosen | {variables.HIDDEN: json.dumps(listed, separators=(",", ":"))}


def _drop(chosen: dict[str, str], *names: str) -> None:
    for name in names:
        chosen.pop(name, None)


def _with_user_of(url: str) -> str:
    """Returns the proxy's URL with the user of another, which may be a ``@recorded`` function's token."""
    return proxy.URL.replace("//agent:", f"//{url.partition('//')[2].partition(':')[0]}:")


def _proxy_of(scheme: str, values: Mapping[str, str | None]) -> str:
    names = (f"{scheme}_proxy", f"{scheme.upper()}_PROXY", "all_proxy", "ALL_PROXY")
    return next(filter(None, map(values.get, names)), "")


def _ca_file(name: str, values: Mapping[str, str | None]) -> str | None:
    return values.get(name) or (None if name.startswith(("NODE", "GIT")) else values.get("SSL_CERT_FILE"))


def _bundles(
    own: Mapping[str, str | None], first: Mapping[str, str | None], ours: Mapping[str, str]
) -> dict[str, str] | None:
    """Returns the files with the user's CAs and the proxy's, by variable, or None if they cannot be made."""
    found = {}
    for name in filter(ours.__contains__, _CA_VARIABLES):
        if (file := _ca_file(name, own)) == _ca_file(name, first):
            found[name] = ours[name]
        elif file is None:
            return None
        else:
            try:
                found[name] = _bundle(file, ours[name])
            except OSError:
                return None
    return found


def _bundle(file: str, beside: str) -> str:
    """Writes a user's file with the proxy's CA, which is the last one in the sidecar's file ``beside``."""
    import re
    from hashlib import sha256

    certificates = re.findall(proxy.CERTIFICATE, system.read(file))
    content = b"\n".join([*certificates, _BEGIN + system.read(beside).rpartition(_BEGIN)[2]])
    path = os.path.join(os.path.dirname(beside), f"trust-{sha256(content).hexdigest()[:16]}.pem")
    if not system.exists(path):
        with runs.inside_store():  # it is no change to a task's files
            system.write(partial := f"{path}.{os.urandom(8).hex()}", content)
            posix.replace(partial, path)
    return path
