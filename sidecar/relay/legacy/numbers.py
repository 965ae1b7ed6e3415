"""Restores the numbers in free-form data, which the SDK's conversions turn into doubles."""

from __future__ import annotations

from typing import Any


def with_exact_numbers(converted: Any, source: Any) -> Any:
    """Returns a converted value with each double replaced by the number at the same place of its source.

    A2A 0.3 over JSON-RPC and 1.0 have the same names for the members that lead to ``data`` and ``metadata``.
    """
    if type(converted) is float:
        return source if isinstance(source, int | float) and not isinstance(source, bool) else converted
    if isinstance(converted, dict) and isinstance(source, dict):
        return {name: with_exact_numbers(value, source.get(name)) for name, value in converted.items()}
    if isinstance(converted, list) and isinstance(source, list) and len(converted) == len(source):
        return list(map(with_exact_numbers, converted, source))
    return converted
