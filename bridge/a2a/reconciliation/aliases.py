"""Translation of the ids that a re-run regenerates in its data parts.

An agent may ask for an approval with a data part whose ``id`` is random, and expect that id in the answer, as
Google's ADK does. A re-run would then ask another question, which the recorded answer does not fit. If a part
repeats a shown one except for masked text in its ``id``, clients keep the old id and the agent gets the new one.
No other member may differ: an approval must not pass from one subject to another.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

from bridge.a2a.protocol.dialect import status_of
from bridge.canonical import canonical
from bridge.jsontext import Json


class PartIds:
    """Maps the data part ids of one re-run to those that clients have seen.

    Args:
        shown: the TaskStatus objects of earlier runs.
        masks: text that may differ between runs.
    """

    def __init__(self, shown: Iterable[Json], masks: Sequence[re.Pattern[str]]) -> None:
        self._masks = masks
        self._unpaired: dict[bytes, dict[str, None]] = {}
        self._public: dict[str, str] = {}
        for status in shown:
            for part in (status.get("message") or {}).get("parts") or ():
                if _id_of(part):
                    self._unpaired.setdefault(self._key(part), {})[_id_of(part)] = None

    def to_public(self, event: Json) -> None:
        """Rewrites the messages in an agent's event, in place."""
        history = (event.get("task") or {}).get("history") or ()
        for message in filter(None, (*history, (status_of(event) or {}).get("message"))):
            for part in message.get("parts") or ():
                own = _id_of(part)
                if own and own not in self._public and (waiting := self._unpaired.get(self._key(part))):
                    self._public[own] = own if own in waiting else next(iter(waiting))
                    del waiting[self._public[own]]
            message.update(_translate_ids(message, self._public))

    def to_agent(self, params: Json) -> Json:
        """Returns SendMessage parameters with the ids that the agent expects."""
        own = {public: agent for agent, public in self._public.items()}
        return {**params, "message": _translate_ids(params["message"], own)}

    def _key(self, part: Json) -> bytes:
        masked = _id_of(part)
        for mask in self._masks:
            masked = mask.sub("\0", masked)
        return canonical({**part["data"], "id": masked})


def _id_of(part: Json) -> str:
    data = part.get("data")
    return data["id"] if isinstance(data, dict) and isinstance(data.get("id"), str) else ""


def _translate_ids(message: Json, names: Mapping[str, str]) -> Json:
    parts = [
        {**part, "data": {**part["data"], "id": names[_id_of(part)]}} if _id_of(part) in names else part
        for part in message.get("parts") or ()
    ]
    return {**message, "parts": parts} if parts else message
