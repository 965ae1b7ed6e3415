"""The environment variables that send an agent's calls through the recording proxy."""

from __future__ import annotations

import json
import os
import secrets
import ssl
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import sha1, sha256
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import certifi

from sidecar.base.config.recording import RecordedHost, RecordOptions
from sidecar.base.errors import ConfigError
from sidecar.base.util.users import SIDECAR, User
from sidecar.host.agent_side.files import CERTIFICATE, system_ca_file
from sidecar.recorder.proxy.routes import GOOGLE_SUFFIX, Refusal, Routes, credential_hosts, split_target

EVERY_HOST = RecordedHost("*")


class Grant(NamedTuple):
    """The part of the proxy's credentials that its agent gets.

    Attributes:
        userinfo: ``USER:PASSWORD`` for the proxy's URL.
        certificate, subject: the CA's certificate in PEM, and its subject in DER.
        directory: where the agent's files of CAs are written.
    """

    userinfo: str
    certificate: bytes
    subject: bytes
    directory: Path
    user: User


class Provider(NamedTuple):
    """A model provider, recognized by a route's name or else by the end of its upstream's host.

    Attributes:
        variables: the variables of its clients, each with the path that it needs if the route's URL has none.
    """

    names: tuple[str, ...]
    host: str
    variables: Mapping[str, str]


PROVIDERS = (
    Provider(("openai",), "api.openai.com", {"OPENAI_BASE_URL": "/v1", "OPENAI_API_BASE": "/v1"}),
    Provider(("azure", "azure_openai"), ".openai.azure.com", {"AZURE_OPENAI_ENDPOINT": "", "AZURE_API_BASE": ""}),
    Provider(("anthropic", "claude"), "api.anthropic.com", {"ANTHROPIC_BASE_URL": "", "ANTHROPIC_API_BASE": ""}),
    Provider(
        ("gemini", "google"), "generativelanguage.googleapis.com",
        {"GOOGLE_GEMINI_BASE_URL": "", "GEMINI_API_BASE": "/v1beta"},
    ),
    Provider(
        ("vertex",), "aiplatform.googleapis.com",
        {"GOOGLE_VERTEX_BASE_URL": "", "ANTHROPIC_VERTEX_BASE_URL": "/v1"},
    ),
    Provider(
        ("bedrock",), "",
        {"AWS_ENDPOINT_URL_BEDROCK_RUNTIME": "", "AWS_BEDROCK_RUNTIME_ENDPOINT": "",
         "ANTHROPIC_BEDROCK_BASE_URL": ""},
    ),
    Provider(("ollama",), "", {"OLLAMA_HOST": "", "OLLAMA_API_BASE": ""}),
    Provider(("litellm",), "", {"LITELLM_PROXY_API_BASE": ""}),
)  # fmt: skip

TRUST_VARIABLES = (
    "SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "AWS_CA_BUNDLE",
    "GIT_SSL_CAINFO", "HTTPLIB2_CA_CERTS",
)  # fmt: skip

ADDED_CAS = "NODE_EXTRA_CA_CERTS"
GIT_CA_FILE, GIT_CA_DIRECTORY = "GIT_SSL_CAINFO", "GIT_SSL_CAPATH"
HIDDEN = "DHP_PROXY_HIDDEN"
"""Lets the hook show a program the values that the user gave to the variables which the sidecar has overridden.

It is a JSON object that maps each such name to three values: the one that the sidecar has set, the one to show the
program, and the one that the user had set when the sidecar started. The last two are null for an unset variable.
"""
_WITH_OWN_ROOTS = ("REQUESTS_CA_BUNDLE", "AWS_CA_BUNDLE", "HTTPLIB2_CA_CERTS")
"""The programs that read these bring Mozilla's CAs, and ignore the system's."""
_SYSTEM_CAS = "/etc/ssl/certs"

_VERTEX, _GEMINI = "GOOGLE_VERTEX_BASE_URL", "GOOGLE_GEMINI_BASE_URL"
_DEFAULT_ADDRESSES = {
    "OPENAI_BASE_URL": ("OPENAI_API_KEY", "https://api.openai.com/v1"),
    "ANTHROPIC_BASE_URL": ("ANTHROPIC_API_KEY", "https://api.anthropic.com"),
    "GOOGLE_GEMINI_BASE_URL": ("GEMINI_API_KEY", "https://generativelanguage.googleapis.com"),
}


def unrecorded_hosts(record: RecordOptions, env: Mapping[str, str], control_port: int) -> list[RecordedHost]:
    """Returns the operator's exceptions, the servers of credentials, and the sidecar's control port."""
    own = [RecordedHost(name, control_port) for name in ("127.0.0.1", "localhost") if control_port]
    return [*record.excepted_hosts(), *credential_hosts(env), *own]


# -----------------------------------------------------------------------------------------------------------------
# The addresses of model providers.


def route_variables(record: RecordOptions, env: Mapping[str, str], prefix: str = "") -> dict[str, str]:
    """Returns the variables that point model clients at the routes. ``prefix`` is as in ``Routes``."""
    upstreams = record.upstreams()
    local = {name: f"http://127.0.0.1:{record.port}{prefix}/{name}" for name in upstreams}
    found = {f"DHP_RECORD_{name.upper().replace('-', '_')}_URL": url for name, url in local.items()}
    for provider in PROVIDERS:
        by_name = [name for name in upstreams if name.replace("-", "_") in provider.names]
        by_host = [
            name
            for name, url in upstreams.items()
            if provider.host and urlsplit(url).netloc.endswith(provider.host)
        ]
        for variable, path in provider.variables.items():
            current = env.get(variable, "")
            suffix = (
                GOOGLE_SUFFIX if variable == _VERTEX and (not current or current.endswith(GOOGLE_SUFFIX)) else ""
            )
            # A variable that already names a recorded upstream keeps its meaning, whatever the route's name.
            choices = [
                local[name] + (rest or suffix)
                for name in (*by_name, *upstreams)
                if (rest := _path_under(upstreams[name], current)) is not None
            ]
            choices += [
                local[name] + suffix + ("" if urlsplit(upstreams[name]).path else path)
                for name in by_name + by_host
            ]
            if choices:
                found[variable] = choices[0]
    if _GEMINI in found and not env.get(_GEMINI):
        if _selects_vertex(env):
            del found[_GEMINI]
        else:  # the agent may select Vertex later, and the hook must then know that this value is not its own
            found["DHP_PROXY_GEMINI"] = found[_GEMINI]
    return found


def _selects_vertex(env: Mapping[str, str]) -> bool:
    """Whether google-genai will call Vertex. It would then send those calls to the address meant for Gemini."""
    switch = env.get("GOOGLE_GENAI_USE_ENTERPRISE", env.get("GOOGLE_GENAI_USE_VERTEXAI", ""))
    return switch.lower() in ("true", "1")


def _path_under(base: str, url: str) -> str | None:
    """Returns the part of a URL that follows another URL, or None if it is not below that."""
    rest = url.removeprefix(base)
    return rest if url.startswith(base) and rest[:1] in ("", "/", "?", "#") else None


def provider_variables(routes: Routes, env: Mapping[str, str]) -> dict[str, str]:
    """Returns the providers' variables for clients that ignore ``HTTPS_PROXY``, or do so for loopback.

    A variable gets a default only if the environment evidently holds the provider's settings. Otherwise it would
    override the address in a ``.env`` file, and send that address's key to another provider.
    """
    addresses = {
        variable: url
        for variable, (key, url) in _DEFAULT_ADDRESSES.items()
        if key in env and not Path(".env").exists() and not (variable == _GEMINI and _selects_vertex(env))
    }
    if "OPENAI_API_BASE" in env or "ANTHROPIC_API_BASE" in env or "AZURE_OPENAI_ENDPOINT" in env:
        addresses = {}
    for provider in PROVIDERS:
        if "bedrock" not in provider.names:  # SigV4 covers the host
            addresses |= {variable: env[variable] for variable in provider.variables if variable in env}
    found = {}
    for variable, url in addresses.items():
        try:
            origin, path = split_target(url if "://" in url else "", "")
        except Refusal:
            continue
        if routes.records(origin):
            path = path if url.endswith(path) else path[1:]
            found[variable] = f"http://127.0.0.1:{routes.port}{routes.prefix}{origin.local_path}{path}"
    return found


def restorable(changes: Mapping[str, str], env: Mapping[str, str]) -> dict[str, str]:
    """Returns changes with the variable by which the hook undoes them, in agents that do not need them."""
    return (
        {**changes, "DHP_PROXY_RESTORE": json.dumps({name: env.get(name) for name in changes})} if changes else {}
    )


# -----------------------------------------------------------------------------------------------------------------
# The port as an HTTP proxy.


def proxy_of_hook(record: RecordOptions, routes: Routes, grant: Grant) -> dict[str, str]:
    """Returns the variables that tell the hook the proxy's address, the excepted hosts and the functions."""
    return {
        **({"DHP_HOOK_FUNCTIONS": json.dumps(record.named_functions())} if record.functions else {}),
        "DHP_PROXY": f"http://{grant.userinfo}@127.0.0.1:{routes.port}",
        "DHP_PROXY_EXCEPT": ",".join(map(str, routes.excepted)),
    }


def proxy_variables(
    routes: Routes, grant: Grant, env: Mapping[str, str], *, offline: bool = False
) -> dict[str, str]:
    """Returns the variables that make programs without the hook use the proxy and trust its CA.

    In a process with the hook, ``DHP_PROXY_HIDDEN`` brings the user's own values back.

    Raises:
        ConfigError: a file cannot be read or written.
    """
    proxy = f"http://{grant.userinfo}@127.0.0.1:{routes.port}"
    # The sidecar applies the user's NO_PROXY. Some clients cannot parse IPv6 there.
    direct = [] if offline else [str(host) for host in credential_hosts(env) if ":" not in host.name]
    found = {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": ",".join(direct)}
    found |= {name.lower(): value for name, value in found.items()}
    sources = {variable: ca_files(variable, env, grant.user) for variable in TRUST_VARIABLES}
    # Node and Bun add this file to their own CAs, and a long one slows their start.
    sources[ADDED_CAS] = (env[ADDED_CAS],) if Path(env.get(ADDED_CAS, "")).is_file() else ()
    if sys.platform == "linux" and not env.get(GIT_CA_FILE):
        # The file would override every http.sslCAInfo, whereas git adds a directory's CAs to that one's.
        del sources[GIT_CA_FILE]
        found[GIT_CA_DIRECTORY] = str(_git_directory(grant, env))
    bundles = {each: str(trust_bundle(grant, each)) for each in set(sources.values())}
    found |= {variable: bundles[each] for variable, each in sources.items()}
    found["GIT_HTTP_PROXY_AUTHMETHOD"] = "basic"  # otherwise git sends the secret only after a challenge
    if offline:  # a library that the hook does not know must not get past the proxy
        return found
    hidden = {name: [value, env.get(name), env.get(name)] for name, value in found.items()}
    return found | {HIDDEN: json.dumps(hidden, separators=(",", ":"))}


def proxy_userinfo(env: Mapping[str, str], scheme: str, secret: str) -> str:
    """Returns the credentials that one of the agent's programs was given for the proxy, or ""."""
    urls = [env.get(f"{scheme}_proxy", ""), env.get(f"{scheme.upper()}_PROXY", "")]
    with suppress(LookupError, TypeError, ValueError):  # a wrapper may have removed the password from both
        urls.append(str(json.loads(env[HIDDEN])[f"{scheme}_proxy"][0]))
    return next((each.partition("//")[2].rpartition("@")[0] for each in urls if secret in each), "")


def users_value(env: Mapping[str, str], name: str) -> str:
    """Returns the value that one of the agent's programs would have for a network variable without the sidecar."""
    try:
        _ours, users, _at_start = json.loads(env[HIDDEN])[name]
    except (LookupError, TypeError, ValueError):
        return ""
    return str(users or "")


def ca_files(variable: str, env: Mapping[str, str], user: User) -> tuple[str, ...]:
    """Returns the files of the CAs that a program trusts if it reads this variable."""
    system = None if variable in _WITH_OWN_ROOTS else ssl.get_default_verify_paths().cafile or system_ca_file()
    fallback = env.get("SSL_CERT_FILE")
    if variable == GIT_CA_FILE:
        fallback = _configured_in_git("http.sslCAInfo", system_ca_file(), env, user)
    return (env.get(variable) or fallback or system or certifi.where(),)


def default_cas(env: Mapping[str, str]) -> dict[str, str]:
    """Returns, by the variable that a program reads, its file of CAs if the agent has removed that variable."""
    found = {each: ca_files(each, env, SIDECAR)[0] for each in TRUST_VARIABLES if each != GIT_CA_FILE}
    return found | {GIT_CA_FILE: system_ca_file() or certifi.where()}  # git ignores SSL_CERT_FILE


def _configured_in_git(key: str, default: str, env: Mapping[str, str], user: User) -> str:
    """Returns the path in one of git's settings, or else a default, or "" if neither can be read."""
    command, found = ["git", "config", "--path", key], ""
    with suppress(OSError, subprocess.SubprocessError, ValueError):
        found = subprocess.check_output(  # noqa: S603 - fixed arguments
            command, env=env, text=True, stderr=subprocess.DEVNULL, timeout=10, **user.process_options
        )
    return next((each for each in (found.strip(), default) if user.can(each, os.R_OK)), "")


def _git_directory(grant: Grant, env: Mapping[str, str]) -> Path:
    """Makes a directory with the proxy's CA, and links to the CAs in the directory that git has alone.

    Raises:
        ConfigError: it cannot be written.
    """
    user, certificate = grant.user, grant.certificate
    source = env.get(GIT_CA_DIRECTORY) or _configured_in_git("http.sslCAPath", _SYSTEM_CAS, env, user)
    path = grant.directory / f"trust-{sha256(certificate + os.fsencode(source)).hexdigest()[:16]}"
    # OpenSSL finds a CA by this hash of its subject. Ours is short, and in the canonical form already.
    subject = grant.subject[2:]
    links = {f"{sha1(subject, usedforsecurity=False).digest()[3::-1].hex()}.0": trust_bundle(grant, ())}
    with suppress(OSError), user.acting():
        pattern = "*.[0-9]" if source == _SYSTEM_CAS else "*"  # the system lists each CA three times
        links |= {each.name: each for each in Path(source).absolute().glob(pattern)} if source else {}
    try:
        path.mkdir(exist_ok=True)
        path.chmod(0o755)
        for name, target in links.items():
            with suppress(FileExistsError):
                (path / name).symlink_to(target)
    except OSError as error:
        hint = "set --record-directory to a directory that this user can write"
        raise ConfigError(f"git's directory of trusted CAs cannot be made: {error}", hint) from error
    return path


def trusted_files(env: Mapping[str, str]) -> Sequence[str]:
    """Returns the files of CAs that some client in this environment trusts, besides the system's."""
    public = [] if env.get("SSL_CERT_FILE") else [certifi.where()]
    return [*dict.fromkeys(filter(None, map(env.get, TRUST_VARIABLES))), *public]


def trust_bundle(grant: Grant, sources: Sequence[str]) -> Path:
    """Writes a file with the proxy's CA and the CAs in other files.

    Raises:
        ConfigError: a file cannot be read or written.
    """
    try:
        text = b"".join([*(Path(source).expanduser().read_bytes() for source in sources), grant.certificate])
        # Each client parses the file when it starts, so a CA is listed once.
        content = b"\n".join(dict.fromkeys(CERTIFICATE.findall(text))) + b"\n"
        path = grant.directory / f"trust-{sha256(content).hexdigest()[:16]}.pem"
        if not path.exists():
            partial = path.with_suffix(f".{secrets.token_hex(8)}")
            with partial.open("xb") as file:
                file.write(content)
                os.fchmod(file.fileno(), 0o644)
            partial.replace(path)
    except OSError as error:
        raise ConfigError(
            f"the agent's file of trusted CAs cannot be made: {error}",
            "correct or unset the variable that names it",
        ) from error
    return path
