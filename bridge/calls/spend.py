"""What model calls cost. The journal holds tokens and models, and a price list turns them into money.

The outcome of a paid call, and each replay of it, has a ``meter`` next to its ``usage``: the ``model``, its
provider's ``host``, and the input tokens that were read from and written to a cache (``cached``). With ``open``, a
stream may still report its usage. A reader that does not know the member loses nothing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from bridge.calls.answers import AnswerReader
from bridge.calls.apis import MODELS
from bridge.calls.keys import Call
from bridge.calls.ledger import CallPhase
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, parse_stored

_NAME_MAX: Final = 120
_IN_PATH = re.compile(r"/(?:models?|deployments)/([^/]+?)(?::[a-zA-Z]+\Z|/|\Z)")
_FREE = re.compile(r"(?:(?:count|compute|input)[-_]?tokens|tokenize|moderations)\Z", re.IGNORECASE)


class Metered(NamedTuple):
    """The facts that a call's price depends on. ``input`` includes the cached tokens."""

    model: str
    host: str
    input: int
    output: int
    cache_read: int
    cache_write: int


PriceList = Callable[[Metered, int], float | None]
"""Returns the US dollars that a call cost at a time in milliseconds, or None if its model has no known price."""


class Cost(NamedTuple):
    """An amount of US dollars, and the number of further calls whose cost is not known."""

    usd: float = 0.0
    unknown: int = 0

    @classmethod
    def total(cls, costs: Iterable[Cost]) -> Cost:
        """Returns the sum of costs."""
        usd, unknown = zip(cls(), *costs, strict=True)
        return cls(round(sum(usd), 10), sum(unknown))

    def __str__(self) -> str:
        if self.unknown and not self.usd:
            return "unknown"
        amount = f"${self.usd:,.2f}" if self.usd >= 1 or not self.usd else f"${self.usd:.4f}"
        return (amount if amount != "$0.0000" else "<$0.0001") + " + unknown" * bool(self.unknown)


def model_of(call: Call) -> str:
    """Returns the model that a request names in its body or its path, or ""."""
    named = call.body.get("model") if isinstance(call.body, dict) else None
    if not (named and isinstance(named, str)):
        found = _IN_PATH.search(urlsplit(call.context.url).path)
        named = unquote(found[1]) if found else ""
    return named.removeprefix("models/")[:_NAME_MAX]


def meter_of(call: Call, reader: AnswerReader, *, is_open: bool) -> Json:
    """Returns the ``meter`` member for the outcome of a call, or {} if such calls are not paid for."""
    address = urlsplit(call.context.url)
    if call.api not in MODELS or _FREE.search(address.path):
        return {}
    host = (address.hostname or "")[:_NAME_MAX]
    # A deployment's name need not be its model's. Bedrock's name also says the region, which sets the price.
    model = model_of(call) if host.startswith("bedrock") else reader.model[:_NAME_MAX] or model_of(call)
    return {
        "meter": {"model": model, "host": host, **({"open": True} if is_open else {}), "cached": [*reader.cached]}
    }


def cost_of(body: Mapping[str, Any], at: int, prices: PriceList) -> Cost | None:
    """Returns the cost in the body of a ``call`` entry, or None if it is not about a paid call."""
    meter, usage = body.get("meter"), body.get("usage") or (0, 0)
    if not any(usage):
        return None if meter is None else Cost(unknown=1)
    usd = prices(Metered(meter["model"], meter["host"], *usage, *meter["cached"]), at) if meter else None
    return Cost(unknown=1) if usd is None else Cost(usd)


class Spend:
    """The money that a task's calls have cost over all its runs, and that its replays have saved.

    Attributes:
        position: that of the last entry given to ``apply_entries``.
        saved: the cost that the replayed calls would have had.
    """

    def __init__(self, prices: PriceList) -> None:
        self.position, self._prices = 0, prices
        self._spent = self.saved = Cost()
        self._last: dict[int, Cost] = {}  # by call, while its stream may be stored again
        self._unknown = ""

    @property
    def spent(self) -> Cost:
        """The cost of the live calls."""
        return Cost.total((self._spent, *self._last.values()))

    def apply_entries(self, entries: Iterable[Entry]) -> None:
        """Applies the next entries of a journal."""
        for entry in entries:
            if entry.kind is Kind.CALL and entry.body is not None:
                self.apply(entry.at, parse_stored(entry.body))
            self.position = entry.seq

    def apply(self, at: int, body: Mapping[str, Any]) -> None:
        """Applies the body of a ``call`` entry."""
        if (cost := cost_of(body, at, self._prices)) is None:
            return
        if body["phase"] == CallPhase.REPLAYED:
            self.saved = Cost.total((self.saved, cost))
            return
        earlier, meter = self._last.pop(body["call"], Cost()), body.get("meter", {})
        if "again" not in body:
            self._spent = Cost.total((self._spent, earlier))
        if "open" in meter:
            self._last[body["call"]] = cost
        else:
            self._spent = Cost.total((self._spent, cost))
        if cost.unknown and body.get("usage"):
            self._unknown = f"the model {meter.get('model', '')!r} has no known price"
        elif cost.unknown and "open" not in meter:
            self._unknown = f"an answer of {meter['model']!r} reported no usage"

    def refusal(self, cap: float) -> str:
        """Returns the reason why a task with this cap may make no further model call, or ""."""
        if (spent := self.spent).usd >= cap:
            return f"The task has spent {spent}, and record.max_usd is {Cost(cap)}."
        if self._unknown:
            return (
                f"record.max_usd is set, but the task's cost is unknown: {self._unknown}. Use record.max_tokens."
            )
        return ""
