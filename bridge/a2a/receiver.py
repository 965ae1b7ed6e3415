"""A push notification configuration (§4.3.1) as clients write it: what is refused, kept, and shown again.

Its token and credentials become headers of requests that the sidecar sends, so nothing may stand in them that
would end a header. No answer has them: who may read a task need not know how its other clients authenticate, and
who said them knows them. This file must not know who delivers, or where the configuration is kept.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from bridge.a2a.dialect import V03, V10
from bridge.a2a.faults import A2AFault
from bridge.a2a.params import invalid, required, section
from bridge.destination import destination

Json = dict[str, Any]

ID_LENGTH_MAX = 256
SECRET_LENGTH_MAX = 8192

_SCHEME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,64}")
_KEPT = ("tenant", "url", "token")
_OURS = ("token", "protocol")
_INLINE = "taskPushNotificationConfig"
_OLDER = ("pushNotificationConfig", "push_notification_config", "pushNotification", "push_notification")


def offered(card: Json | None) -> bool:
    """Whether an agent's card says that there are push notifications."""
    capabilities = (card or {}).get("capabilities")
    return isinstance(capabilities, dict) and capabilities.get("pushNotifications") is True


def not_offered() -> A2AFault:
    """What a client is told where the card offers none, in the SDK's words."""
    return A2AFault("PushNotificationNotSupported", "Push notifications are not supported by the agent")


def not_allowed() -> A2AFault:
    """What a client is told of an address that nothing is posted to; not why: that is a map of this network."""
    return A2AFault("InvalidParams", "Invalid push notification URL")


def taken_off(configuration: Json) -> tuple[Json | None, Json]:
    """The receiver in a message's settled configuration, if there is one, and the rest.

    One under a name of 0.3 is in neither. It means nothing in 1.0, but as an unknown member it would be journalled
    with its secrets.
    """
    rest = {name: value for name, value in configuration.items() if name != _INLINE and name not in _OLDER}
    return configuration.get(_INLINE), rest


def kept(config: Json, task: str, protocol: str = V10) -> tuple[str, Json]:
    """A client's configuration as it is kept: a copy, with what is known of it and nothing else.

    Args:
        config: the client's, settled (``shapes``).
        task: public task id. Where the client names no id it is this, as at the SDK's server: a configuration that
            is sent again does not become a second one.
        protocol: version of A2A that the client speaks: its receiver understands no other.

    Returns:
        Its id, and the rest.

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
    copy = {name: config[name] for name in _KEPT if config.get(name)}
    if authentication:
        copy["authentication"] = {
            name: authentication[name] for name in ("scheme", "credentials") if name in authentication
        }
    if protocol != V10:
        copy["protocol"] = protocol
    return id_, copy


def of_agent(listed: Json, task: str) -> dict[str, Json]:
    """The configurations in an agent's own list, of either version, by id and without their secrets.

    Args:
        listed: one page, with ``configs``. What is no configuration in it is left out.
        task: the id of those that have none.
    """
    found, configs = {}, listed.get("configs")
    for each in configs if isinstance(configs, list) else ():
        given = each.get("pushNotificationConfig", each) if isinstance(each, dict) else None
        if isinstance(given, dict) and isinstance(given.get("url"), str):
            shown = found[str(given.get("id") or task)] = {"url": given["url"]}
            match given.get("authentication"):
                case {"scheme": str(scheme)} | {"schemes": [str(scheme), *_]}:
                    shown["authentication"] = {"scheme": scheme}
                case _:
                    pass
    return found


def wants_tasks(config: Json) -> bool:
    """Whether a receiver is told the whole Task after each event, as A2A 0.3 has it, and not the event."""
    return config.get("protocol") == V03


def headers(config: Json) -> dict[str, str]:
    """How a receiver knows that a post comes from whom it asked (§4.3.3): by both, where both were given."""
    said = {}
    if config.get("token"):
        said["X-A2A-Notification-Token"] = config["token"]
    if credentials := _credentials(config):
        said["Authorization"] = f"{config['authentication']['scheme']} {credentials}"
    return said


def answer(config: Json, id_: str, task: str) -> Json:
    """A configuration as it is answered: without its secrets.

    Args:
        config: as it is kept.
        id_: its id.
        task: public task id.
    """
    shown = {name: value for name, value in config.items() if name not in _OURS} | {"id": id_, "taskId": task}
    if "authentication" in shown:
        shown["authentication"] = {"scheme": shown["authentication"]["scheme"]}
    return shown


def page(ids: Sequence[str], size: int | None, after: str | None) -> tuple[Sequence[str], str]:
    """Which configurations are on a page of a list.

    Args:
        ids: of all, in order.
        size: how many at most; all where None.
        after: the last one of the page before, None on the first.

    Returns:
        Their ids, and the id after which the next page begins ("" on the last).
    """
    # One that is not there any more was deleted, and perhaps all before it, page by page.
    begin = ids.index(after) + 1 if after in ids else 0
    found = ids[begin:] if size is None else ids[begin : begin + size]
    return found, found[-1] if begin + len(found) < len(ids) and found else ""


def _credentials(config: Json) -> str:
    return (config.get("authentication") or {}).get("credentials") or ""
