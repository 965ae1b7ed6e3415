"""Push notification configurations (§4.3.1): validation, stored form and response form. A *receiver* is a webhook.

The token and credentials become headers of the sidecar's requests, so they must be printable ASCII. They are never
returned in a response, because one client of a task must not learn another client's secrets.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from bridge.a2a.protocol.dialect import V03, V10
from bridge.a2a.protocol.faults import A2AFault
from bridge.a2a.protocol.params import invalid, required, section
from bridge.jsontext import Json, object_at, without_members
from bridge.lifecycle.destination import destination

ID_LENGTH_MAX = 256
SECRET_LENGTH_MAX = 8192

_SCHEME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,64}")
_STORED_FIELDS = ("tenant", "url", "token")
_INTERNAL_FIELDS = ("token", "protocol")
_INLINE = "taskPushNotificationConfig"
_OLDER = ("pushNotificationConfig", "push_notification_config", "pushNotification", "push_notification")


def supports_push(card: Json | None) -> bool:
    """Whether an agent's card declares push notifications."""
    return object_at(card, "capabilities").get("pushNotifications") is True


def not_offered() -> A2AFault:
    """Returns the SDK's error for an agent whose card does not declare push notifications."""
    return A2AFault("PushNotificationNotSupported", "Push notifications are not supported by the agent")


def not_allowed() -> A2AFault:
    """Returns the error for a rejected webhook URL. It omits the reason, which would expose the network."""
    return A2AFault("InvalidParams", "Invalid push notification URL")


def split_push_config(configuration: Json) -> tuple[Json | None, Json]:
    """Splits a message's normalised configuration into the webhook (or None) and the rest.

    A webhook under a 0.3 name is dropped. It has no meaning in 1.0, but as an unknown member it would be
    journalled with its secrets.
    """
    rest = without_members(configuration, _INLINE, *_OLDER)
    return configuration.get(_INLINE), rest


def validated_config(config: Json, task: str, protocol: str = V10) -> tuple[str, Json]:
    """Validates a client's configuration and returns the copy to store, which has only the known members.

    Args:
        config: the client's configuration, normalised by ``shapes``.
        task: the journal's id. It is the default configuration id, as in the SDK's server, so resending a
            configuration does not create a second one.
        protocol: the client's A2A version, which is also the version that its webhook expects.

    Returns:
        The configuration's id, and its other members.

    Raises:
        A2AFault: InvalidParams.
    """
    url = required(config, "url")
    authentication = section(config, "authentication")
    if "authentication" in config:
        scheme = required(authentication, "scheme")
        if not _SCHEME.fullmatch(scheme):
            raise invalid("authentication.scheme", "must be the name of an HTTP authentication scheme")
    id_ = config.get("id") or task
    if len(id_) > ID_LENGTH_MAX or not id_.isprintable():
        raise invalid("id", f"must be printable and have at most {ID_LENGTH_MAX} characters")
    for field, secret in (("token", config.get("token")), ("authentication.credentials", _credentials(config))):
        if secret and (len(secret) > SECRET_LENGTH_MAX or not secret.isascii() or not secret.isprintable()):
            raise invalid(field, f"must be printable ASCII and have at most {SECRET_LENGTH_MAX} characters")
    if destination(url) is None:
        raise not_allowed()
    copy = {name: config[name] for name in _STORED_FIELDS if config.get(name)}
    if authentication:
        copy["authentication"] = {
            name: authentication[name] for name in ("scheme", "credentials") if name in authentication
        }
    if protocol != V10:
        copy["protocol"] = protocol
    return id_, copy


def expects_full_task(config: Json) -> bool:
    """Whether the webhook expects the whole Task after each event (A2A 0.3) instead of the event."""
    return config.get("protocol") == V03


def headers(config: Json) -> dict[str, str]:
    """Returns the headers that authenticate a webhook request (§4.3.3): the token, the credentials, or both."""
    result = {}
    if config.get("token"):
        result["X-A2A-Notification-Token"] = config["token"]
    if credentials := _credentials(config):
        result["Authorization"] = f"{config['authentication']['scheme']} {credentials}"
    return result


def answer(config: Json, id_: str, task: str) -> Json:
    """Returns a configuration for a response, without its secrets."""
    shown = without_members(config, *_INTERNAL_FIELDS) | {"id": id_, "taskId": task}
    if "authentication" in shown:
        shown["authentication"] = {"scheme": shown["authentication"]["scheme"]}
    return shown


def page(ids: Sequence[str], size: int | None, after: str | None) -> tuple[Sequence[str], str]:
    """Selects one page of configuration ids.

    Args:
        ids: all ids, in order.
        size: the page size; None for no limit.
        after: the last id of the previous page; None for the first page.

    Returns:
        The page's ids, and the id after which the next page begins ("" on the last page).
    """
    # If ``after`` was deleted, start from the beginning: the client may be deleting page by page.
    begin = ids.index(after) + 1 if after in ids else 0
    found = ids[begin:] if size is None else ids[begin : begin + size]
    return found, found[-1] if begin + len(found) < len(ids) and found else ""


def _credentials(config: Json) -> str:
    return (config.get("authentication") or {}).get("credentials") or ""
