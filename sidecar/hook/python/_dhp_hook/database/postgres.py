"""The hook's own questions to a Postgres server. None needs a privilege, or leaves anything behind."""

from __future__ import annotations

from contextlib import suppress

from ..loops import pause
from .drivers import Driver, own_query

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

CHECKS_MAX, CHECK_PAUSE_S = 100, 0.1
"""How long a re-run waits for the server to end the transaction of a process that has died."""

_STARTED = "extract(epoch FROM pg_postmaster_start_time())::text"
_IDENTITY = (
    "SELECT {}, oid::text, current_user || ' ' || current_setting('search_path'), txid_current_if_assigned() "
    "FROM pg_database WHERE datname = current_database()"
)
_STATUSES = (
    "SELECT x::text, CASE WHEN x < txid_snapshot_xmax(txid_current_snapshot()) "  # noqa: S608
    f"THEN coalesce(txid_status(x), 'forgotten') ELSE 'in progress' END, {_STARTED} "
    "FROM unnest('{%s}'::bigint[]) x"
)


def target_of(host: str, port: object, name: str) -> str:
    """Returns the target of a database. Its host may be the directory of a socket."""
    server = "localhost" if host.startswith(("/", "@")) else f"[{host}]" if ":" in host else host.lower()
    return f"sql:{server}:{port}/{name}"


async def identity(driver: Driver) -> tuple[str, str]:
    """Returns what tells a new connection's database from another at its address, and its user and schemas.

    Both are "" for a server that cannot name its transactions.
    """
    for system in ("(SELECT system_identifier::text FROM pg_control_system())", "''"):
        with suppress(Exception):
            [(cluster, number, user, _)] = await own_query(driver, _IDENTITY.format(system))
            return f"{cluster}/{number}", user
    return "", ""


async def transaction_id(driver: Driver, *, is_due: bool) -> str:
    """Returns the open transaction's id and the server's start; "" if it has not written, or has failed."""
    function = "txid_current" if is_due else "txid_current_if_assigned"
    try:
        [(xid, started)] = await own_query(
            driver, f"SELECT CASE WHEN NOT pg_is_in_recovery() THEN {function}()::text END, {_STARTED}"
        )
    except Exception as error:
        if "25P02" in (getattr(error, "sqlstate", ""), getattr(error, "pgcode", "")):
            return ""
        raise
    return f"{xid}@{started}" if xid else ""


async def statuses(driver: Driver, xids: list[Any]) -> dict[str, str]:
    """Asks the server about transactions. After its own crash it may have given a doubtful id to another one."""
    numbers, found = ",".join(str(int(xid.partition("@")[0])) for xid, _ in xids), {}
    for _ in range(CHECKS_MAX):
        try:
            rows = {row[0]: row for row in await own_query(driver, _STATUSES % numbers)}
        except Exception:
            return {xid: "unknown" for xid, _ in xids}
        for xid, is_doubtful in xids:
            number, _, started = xid.partition("@")
            is_reusable = is_doubtful and started != rows[number][2] and rows[number][1] != "aborted"
            found[xid] = "unknown" if is_reusable else rows[number][1]
        if not any(found[xid] == "in progress" for xid, is_doubtful in xids if is_doubtful):
            break
        await pause(CHECK_PAUSE_S, is_async=driver.is_async)
    return found
