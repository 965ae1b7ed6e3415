"""Builds the ``DHP-Fresh`` header: the ids and clock readings of a run that occur in one call."""

from __future__ import annotations

from .. import proxy
from ..lazy import TYPE_CHECKING, Any, Lazy
from . import start

if TYPE_CHECKING:
    from ..runs import Run
    from . import draws, ids, search
else:
    draws = Lazy("drawn.draws")
    ids = Lazy("drawn.ids")
    search = Lazy("drawn.search")

HEADER_BYTES_MAX = 24_000


def header(run: Run, url: str, body: bytes, headers: str = "", *, is_call: bool = True) -> str:
    """Returns the header's value for a call or a child's arguments, or "" if they have no fresh value."""
    if run.databases is not None:  # the call may depend on its reads
        run.databases.flush()
    has_start = is_call and (start.notes.texts or start.notes.seconds or start.readings)
    if not (run.ids or run.unnamed or run.texts or run.seconds or run.drawn or run.previous or has_start):
        return ""
    import json

    text = search.decoded(url, body)
    if run.unnamed and search.ids_in(text + headers, [(new, new) for new, *_ in run.unnamed]):
        ids.name_pending(run)
    known = [*run.ids.copy().items()]
    found, varying = search.ids_in(text, known), search.readings_in(run, text)
    drawn = (
        run.drawn.report_of_call(text, headers, body, varying)
        if is_call and (run.drawn or (run.previous and draws.of(run)))
        else {}
    )
    drawn |= start.members(text) if has_start else {}
    varying += [
        form
        for each in dict.fromkeys(each for key, each in reversed(known) if key not in found)
        for form in (each, each.replace("-", ""))
        if form in headers
    ]
    listed: dict[str, Any] = {"ids": {}, "varying": [], **drawn}
    server_ids = run.server_ids.copy()
    starts = search.occurring("server_ids", [each[:8] for each in server_ids.values()], text)
    server_ids = {key: each for key, each in server_ids.items() if each[:8] in starts or each[:8] in headers}
    listed.update({"server_ids": server_ids} if server_ids else {})
    room = HEADER_BYTES_MAX * 3 // 4 - len(json.dumps(listed))
    keys = [*found]
    for index in range(max(len(keys), len(varying))):  # in turns, so that neither kind crowds the other out
        for key in keys[index : index + 1]:
            if (room := room - len(key) - len(found[key]) - 6) >= 0:
                listed["ids"][key] = found[key]
        for each in varying[index : index + 1]:
            if (room := room - len(json.dumps(each)) - 1) >= 0:
                listed["varying"].append(each)
    run.sent.update(listed["ids"], listed["varying"])
    if not (listed["ids"] or listed["varying"] or drawn or server_ids):
        return ""
    return proxy.encoded(listed)
