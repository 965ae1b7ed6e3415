"""``GET /production``: a running sidecar compares itself and its store with docs/production.md, for ``doctor``."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from bridge.protection import HOW_TO_ATTACH, NOT_ATTACHED
from sidecar.base.config import Config
from sidecar.base.config.store_url import PostgresUrl
from sidecar.base.errors import StoreError
from sidecar.base.records import Encryption
from sidecar.base.telemetry.metrics import Metrics
from sidecar.base.util import text_files
from sidecar.ops.operators import Operators
from sidecar.ops.orders import PRODUCTION
from sidecar.ops.readiness import NotReady
from sidecar.store.backends import backend_for, postgres_backend

SCRAPED_WITHIN_S, CERTIFICATE_DAYS = 300, 14


class Gap(NamedTuple):
    """A difference from the page. A warning does not fail the check."""

    topic: str
    text: str
    fix: str
    warning: bool = False


SAME_USER = Gap(
    "agent", "the agent runs as the sidecar's user, so it can read the operator token, the keys and the store",
    "run the agent as another user (--user), or in its own container", warning=True,
)  # fmt: skip


class ProductionCheck(NamedTuple):
    """The sources of the check.

    Attributes:
        not_ready: returns the reasons of ``/readyz``.
        replicas: returns the number of the group's sidecars that are ready to run tasks.
        metrics: knows when ``/metrics`` was last read.
        shares_user: returns whether the agent runs as this process's user; it blocks.
        is_unattached: returns whether the agent serves without the keeper that it should have.
        hook_failures: the traceback of each failure of the hook since this sidecar started, by its text.
    """

    config: Config
    not_ready: Callable[[], Sequence[NotReady]]
    replicas: Callable[[], Awaitable[int]]
    metrics: Metrics
    shares_user: Callable[[], bool]
    is_unattached: Callable[[], bool] = bool
    hook_failures: Mapping[str, str] = {}

    def routes(self, operators: Operators) -> list[Route]:
        """Returns the route for the control port."""

        async def endpoint(_: Request) -> Response:
            gaps = [each._asdict() for each in await self.gaps()]
            return JSONResponse({"sidecar": self.config.name, "gaps": gaps}, headers={"cache-control": "no-store"})

        return [Route(PRODUCTION, endpoint, middleware=[operators.middleware()])]

    async def gaps(self) -> list[Gap]:
        """Returns the present gaps."""
        config, scraped_at = self.config, self.metrics.scraped_at
        found = [Gap("readiness", *each) for each in self.not_ready()]
        found += await asyncio.to_thread(lambda: [*_of_callers(config), *_of_tls(config), *_of_keys(config)])
        if self.is_unattached():
            found.append(Gap("agent", f"{NOT_ATTACHED}, so nothing that it does is recorded", HOW_TO_ATTACH))
        elif not (config.has_keeper or config.gateway):
            text = "a re-run repeats the agent's SQL, its commands, and its calls to hosts that are not listed"
            found.append(Gap("agent", text, "set attach; see docs/containers.md", warning=True))
        for text, trace in self.hook_failures.items():
            fix = "report it with this traceback; dhp-sidecar show TASK says whether a task is still protected"
            found.append(Gap("hook", f"{text}; in {trace}", fix))
        if "unrecorded" not in config.explicit and not (
            config.guards_repeats or config.gateway or config.observes
        ):
            text = "nobody has chosen whether a re-run may repeat what is not recorded"
            found.append(Gap("reruns", text, "set unrecorded to review, or to rerun if a repeat does no harm"))
        try:
            found += await asyncio.to_thread(lambda: [*_of_store(config)])
            if (count := await self.replicas()) < 2:
                text = f"{count} sidecar(s) of the group are ready, so none can take over"
                found.append(
                    Gap("replicas", text, "start another agent and sidecar with the same store and group")
                )
        except StoreError as error:
            found.append(Gap("database", f"it cannot be checked: {error}", "repair that, and run doctor again"))
        if scraped_at is None or time.monotonic() - scraped_at > SCRAPED_WITHIN_S:
            fix = "have Prometheus scrape the control port, and load deploy/monitoring/alerts.yaml"
            found.append(Gap("alerts", "nothing has read /metrics in the last 5 minutes", fix))
        return found + ([SAME_USER] if await asyncio.to_thread(self.shares_user) else [])


def _of_callers(config: Config) -> Iterator[Gap]:
    if not config.auth.by_sidecar:
        text = f"the sidecar does not authenticate callers (auth.mode is {config.auth.mode})"
        agent_authenticates = config.exposed and not config.has_local_clients
        yield Gap("callers", text, "set auth.mode to jwt, token or mtls", warning=agent_authenticates)
    for issuer in config.auth.open_issuers:
        yield Gap("callers", f"any stranger's token from {issuer} is admitted", "set [auth.jwt.require]")
    if config.insecure:
        yield Gap("callers", "insecure is set", "remove it")


def _of_tls(config: Config) -> Iterator[Gap]:
    from cryptography import x509  # noqa: PLC0415 - a sidecar without TLS does not load it

    ports = ("a2a", "control", *(["grpc"] if config.grpc_port else []), *(["peer"] if config.peer_urls else []))
    if plain := [each for each in ports if not config.tls.covers(each)]:
        fix = "set tls.cert_file and tls.key_file, and leave tls.ports at its default"
        yield Gap("tls", f"these ports are not encrypted: {', '.join(plain)}", fix)
    with suppress(OSError, ValueError):  # there is no file, or it is being replaced
        expiry = x509.load_pem_x509_certificate(text_files.read(config.tls.cert_file)).not_valid_after_utc
        if expiry.timestamp() < time.time() + CERTIFICATE_DAYS * 86_400:
            yield Gap(
                "tls", f"the certificate ends on {expiry:%Y-%m-%d}", "replace its files; no restart is needed"
            )


def _of_keys(config: Config) -> Iterator[Gap]:
    if not (config.secret_key_file or config.cluster_secret):
        yield Gap("keys", "the key at rest is kept with the store", "give every sidecar the same secret_key_file")
    if not config.operator_token_file:
        yield Gap("keys", "there are no operator tokens", "give every sidecar the same operator_token_file")
    for file in filter(None, (config.secret_key_file, config.operator_token_file, config.tls.key_file)):
        with suppress(OSError):
            if Path(file).stat().st_mode & 0o004:
                yield Gap("keys", f"the mode of {file} lets every user read it", f"chmod o-r {file}", warning=True)


def _of_store(config: Config) -> Iterator[Gap]:
    if (encryption := backend_for(config.store.url).encryption(config.store.url)) is not Encryption.WHOLE:
        which = "" if encryption is Encryption.OFF else "earlier "
        text = f"the store has {which}messages, prompts, results and files in clear"
        yield Gap("keys", text, "run dhp-sidecar migrate --encrypt-content; see docs/encryption.md", warning=True)
    if not config.store.remote:
        if not config.peer_urls:
            yield Gap(
                "database", "the journals are on one host's disk", "move them with migrate --from to Postgres"
            )
        yield Gap("backups", "backups of SQLite cannot be checked", "schedule dhp-sidecar backup", warning=True)
        return
    mode = PostgresUrl.parse(config.store.url).parameters.get("sslmode") or os.environ.get("PGSSLMODE", "prefer")
    if mode != "verify-full":
        fix = "add sslmode=verify-full and sslrootcert=FILE to the store's URL"
        yield Gap("database", f"the server's certificate is not fully verified (sslmode is {mode})", fix)
    synchronous, sentence, backed_up = postgres_backend().durability(config.store.url)
    if not synchronous:
        fix = "add a standby and set synchronous_standby_names, unless the service replicates its storage"
        yield Gap("database", sentence, fix)
    if not backed_up:
        fix = "turn on WAL archiving, or schedule the two backup commands of docs/production.md"
        yield Gap("backups", "the WAL is not archived, and no dump was noted in the last 26 hours", fix)
