"""Durations and sizes as people write them: ``3s``, ``1h30m``, ``7 days``, ``16MB``, ``1.5GiB``."""

from __future__ import annotations

import re
from decimal import Decimal

_MILLISECONDS = {
    spelling: length
    for length, spellings in {
        1: "ms msec millisecond milliseconds",
        1000: "s sec secs second seconds",
        60_000: "m min mins minute minutes",
        3_600_000: "h hr hrs hour hours",
        86_400_000: "d day days",
        604_800_000: "w week weeks",
    }.items()
    for spelling in spellings.split()
}
_BYTES = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    f"{prefix}{suffix}": base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in {"": 1000, "b": 1000, "i": 1024, "ib": 1024}.items()
}
_QUANTITY = r"(\d{1,30}(?:\.\d{1,30})?|\.\d{1,30})\s*([a-z]*)\s*"


class AmbiguousDuration(ValueError):
    """An ``m`` may stand for months."""


def duration(text: str, unit: str) -> float:
    """Returns a duration in ``unit``, which is also the unit of a bare number.

    Raises:
        ValueError: the text is not a duration.
    """
    may_mean_months = "M" in text or unit == "days"
    text = text.strip().lower()
    if not text[-1:].isalpha():
        return float(text)
    parts = re.findall(_QUANTITY, text)
    if re.sub(_QUANTITY, "", text) or not all(name in _MILLISECONDS for _, name in parts):
        raise ValueError(text)
    if may_mean_months and any(name == "m" for _, name in parts) and not re.search(r"[\d\s][hs]", text):
        raise AmbiguousDuration("m may mean minutes or months; write min, or the number of days")
    return float(sum(Decimal(number) * _MILLISECONDS[name] for number, name in parts) / _MILLISECONDS[unit])


def size(text: str) -> int:
    """Returns a size in bytes. As in Kubernetes, ``M`` and ``MB`` are 1000², and ``Mi`` and ``MiB`` are 1024².

    Raises:
        ValueError: the text is not a size.
    """
    found = re.fullmatch(_QUANTITY, text.strip().lower().replace("_", ""))
    number, unit = found.groups() if found else ("", "")
    if found is None or unit not in _BYTES or ("." in number and _BYTES[unit] == 1):
        raise ValueError(text)
    return int(Decimal(number) * _BYTES[unit])
