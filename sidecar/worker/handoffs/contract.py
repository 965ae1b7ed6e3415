"""Validation of output schemas (JSON Schema 2020-12) at dispatch, and of results at completion.

An unusable schema is rejected at dispatch, while the caller can still fix it. Nothing is ever fetched: any
reference that points outside the schema is rejected, so a schema cannot make this process contact another host.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any

from bridge.jsontext import parse, write
from sidecar.base.errors import BadInput

SCHEMA_CACHE_MAX = 128
_MESSAGE_CHARS_MAX = 300


def check_schema(schema: Any) -> None:
    """Checks that results can be validated against a schema.

    Raises:
        BadInput: the schema is unusable; the message says why.
    """
    if not isinstance(schema, dict | bool):
        raise BadInput(f"output_schema: a {type(schema).__name__} is not a schema", "give a JSON Schema, or None")
    try:
        _validator(write(schema))
    except (BadInput, ImportError):
        raise
    except Exception as error:  # noqa: BLE001 - regex and URI libraries raise their own error types
        raise BadInput(f"output_schema: the schema is invalid: {error}"[:_MESSAGE_CHARS_MAX]) from None


def problem(schema: Any, result: Any) -> str:
    """Returns how a result violates a schema, or "" if it is valid."""
    if schema is None:
        return ""
    validator = _validator(write(schema))
    try:
        found = next(validator.iter_errors(result), None)
    except Exception as error:  # noqa: BLE001 - a validator crash is reported as a rejection
        return f"the result cannot be validated: {type(error).__name__}"
    if found is None:
        return ""
    where = found.json_path.removeprefix("$").lstrip(".")
    message = str(found.message)
    return f"{where}: {message}"[:_MESSAGE_CHARS_MAX] if where else message[:_MESSAGE_CHARS_MAX]


@lru_cache(SCHEMA_CACHE_MAX)
def _validator(text: bytes) -> Any:
    # Imported on first use: it takes about 0.1 s, which users of the agent helper should not pay.
    from jsonschema import Draft202012Validator  # noqa: PLC0415
    from referencing.jsonschema import DRAFT202012, EMPTY_REGISTRY  # noqa: PLC0415

    schema = parse(text)
    dialect = schema.get("$schema") if isinstance(schema, dict) else None
    if dialect not in (None, DRAFT202012_URI, DRAFT202012_URI + "#"):
        raise BadInput(
            f"output_schema: the dialect {dialect} is not supported", f"write the schema for {DRAFT202012_URI}"
        )
    _check_form("", schema)
    resource = DRAFT202012.create_resource(schema)
    registry = EMPTY_REGISTRY.with_resource(resource.id() or "", resource)
    _check_references(schema, registry.resolver_with_root(resource), DRAFT202012.create_resource)
    validator = Draft202012Validator(schema, registry=registry)
    try:
        validator.is_valid(None)
    except RecursionError:
        raise BadInput("output_schema: the schema refers to itself endlessly") from None
    return validator


DRAFT202012_URI = "https://json-schema.org/draft/2020-12/schema"


def _check_form(where: str, schema: Any) -> None:
    from jsonschema import Draft202012Validator  # noqa: PLC0415
    from jsonschema.exceptions import SchemaError  # noqa: PLC0415

    try:
        Draft202012Validator.check_schema(schema)
    except SchemaError as error:
        raise BadInput(f"output_schema: {where}{error.json_path}: {error.message}"[:_MESSAGE_CHARS_MAX]) from None


def _check_references(schema: Any, resolver: Any, as_schema: Callable[[Any], Any]) -> None:
    """Resolves every reference transitively and validates each target as a schema.

    A reference may point anywhere in the document, such as ``#/components/schemas/...``. The metaschema check of
    the root does not cover such targets.
    """
    seen: set[int] = set()
    ahead = [*_references(as_schema(schema), resolver, seen)]
    while ahead:
        reference, found = ahead.pop()
        if id(found.contents) not in seen:
            _check_form(f"{reference}: ", found.contents)
            ahead += _references(as_schema(found.contents), found.resolver, seen)


def _references(resource: Any, resolver: Any, seen: set[int]) -> Iterator[tuple[str, Any]]:
    """Yields each reference in a schema and its subschemas, with its resolved target."""
    from referencing.exceptions import Unresolvable  # noqa: PLC0415

    contents = resource.contents
    seen.add(id(contents))
    for keyword in ("$ref", "$dynamicRef"):
        if isinstance(contents, dict) and keyword in contents:
            reference = contents[keyword]
            try:
                found = resolver.lookup(reference)
            except (
                Unresolvable,
                AttributeError,
                LookupError,
                TypeError,
                ValueError,
            ):  # the built-in errors come from a pointer into a scalar
                message = f"output_schema: the reference {reference!r} does not resolve within the schema"[
                    :_MESSAGE_CHARS_MAX
                ]
                raise BadInput(
                    message, "remote references are not fetched: put the definition under $defs"
                ) from None
            yield reference, found
    for inner in resource.subresources():
        yield from _references(inner, resolver.in_subresource(inner), seen)
