"""The list prices of models, from the table that ships with ``genai-prices``. Nothing is downloaded."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from bridge.calls.spend import Metered

if TYPE_CHECKING:
    from genai_prices.types import ModelInfo, ModelPrice, Provider

_FLAVOURS = ("default", "chat", "responses", "anthropic", "images")
"""The library's names for the forms of the answers that are metered."""
_PLAIN = ("input_tokens", "output_tokens", "cache_read_tokens", "cache_write_tokens")

_rates: dict[tuple[str, int], tuple[Decimal, ...]] = {}
"""The results of ``_rates_of``, by a price of the table and a tier."""
_matters: dict[tuple[str, str], bool] = {}
"""The results of ``_does_matter``, by a price of the table and the name of a count."""


def list_price(call: Metered, at: int) -> float | None:
    """Implements ``PriceList``. The first use loads the table, so keep it out of the event loop."""
    if (found := _model(call.model, call.host)) is None:
        return None
    provider, model = found
    with suppress(ValueError, OverflowError):
        price = model.get_prices(datetime.fromtimestamp(at / 1000, UTC), call.terms)
        if call.is_pending:
            if not (most := model.context_window):
                return None
            call = call._replace(input=most, output=most)
        counts = _counts(call, provider)
        used_in, used_out, read, written = (int(counts[name]) for name in _PLAIN)
        rates, plain = _rates_of(price, used_in), used_in - read - written
        if any(count and name not in _PLAIN and _does_matter(price, name) for name, count in counts.items()):
            return float(_total(price, **counts))
        # A model that is priced by the second or by the image is not free.
        if plain >= 0 and (any(rates[1:]) or not any(vars(price).values())):
            amounts = (1, plain, used_out, read, written)
            return float(sum(rate * amount for rate, amount in zip(rates, amounts, strict=True)))
    return None


@lru_cache(1024)
def _model(name: str, host: str) -> tuple[Provider, ModelInfo] | None:
    from genai_prices.data_snapshot import get_snapshot  # noqa: PLC0415 - only a cap or a display needs the table

    table, provider = get_snapshot(), None  # behind a gateway, the model has its maker's price
    with suppress(LookupError):
        provider = table.find_provider(None, None, f"https://{host}")
    with suppress(LookupError):
        return table.find_provider_model(name, provider, None, None)
    return _model(name.partition("/")[2], host) if "/" in name else None  # a gateway's MAKER/MODEL


def _counts(call: Metered, provider: Provider) -> dict[str, Any]:
    """Returns a call's usage as the library extracts it. No count is lower than the journal's own."""
    counts: dict[str, Any] = dict(zip(_PLAIN, call[2:6], strict=True))
    if call.details:
        from genai_prices.data_snapshot import get_snapshot  # noqa: PLC0415

        # A gateway may answer in the form of another provider.
        others = (get_snapshot().find_provider(None, name, None) for name in ("anthropic", "openai"))
        for usage in next(filter(None, (_extracted(each, call.details) for each in (provider, *others))), ()):
            counts |= {name: max(count, counts.get(name, 0)) for name, count in usage.items()}
    return counts


def _extracted(provider: Provider, report: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Returns the usage by each of a provider's extractors that understands a report."""
    found = []
    for extractor in (each for each in provider.extractors or () if each.api_flavor in _FLAVOURS):
        answer: Any = report
        for name in reversed([extractor.root] if isinstance(extractor.root, str) else extractor.root):
            answer = {name: answer}
        with suppress(ValueError):
            found.append(vars(extractor.extract(answer)[1]))
    return found


def _total(price: ModelPrice, **counts: Any) -> Decimal:
    from genai_prices import Usage  # noqa: PLC0415

    return price.calc_price(Usage(**counts))["total_price"]


def _does_matter(price: ModelPrice, name: str) -> bool:
    """Returns whether a count has a price of its own."""
    if (key := (repr(price), name)) not in _matters:
        base = dict(zip(_PLAIN, (1000, 1000, 100, 100), strict=True))
        try:
            _matters[key] = _total(price, **base, **{name: 1}) != _total(price, **base)
        except ValueError:  # it overlaps with another count that has a price
            _matters[key] = True
    return _matters[key]


def _rates_of(price: ModelPrice, input_tokens: int) -> tuple[Decimal, ...]:
    """Returns the price of a request, and of one token of input, of output, read from a cache and written to it.

    Within a tier, a price is linear. Asking the library about each call would take a summary many seconds.
    """
    starts = (tier.start for each in vars(price).values() for tier in getattr(each, "tiers", ()))
    least = max((start + 1 for start in starts if start < input_tokens), default=1)
    if (key := (repr(price), least)) not in _rates:

        def total(**tokens: int) -> Decimal:
            return _total(price, **{"input_tokens": least} | tokens)

        fee, base = total(input_tokens=0), total()
        plain = (base - fee) / least
        cached = (plain + total(**{name: 1}) - base for name in ("cache_read_tokens", "cache_write_tokens"))
        _rates[key] = (fee, plain, total(output_tokens=1) - base, *cached)
    return _rates[key]
