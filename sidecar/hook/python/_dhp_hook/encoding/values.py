"""Python values as JSON, for the arguments and outcomes of ``@recorded`` functions.

An object is taken apart as ``pickle`` does it. Unlike a pickle, the JSON is readable, can be searched for
secrets, and names no function to call: only the constructors of a few value types run when it is read.
"""

from __future__ import annotations

import copyreg
import json
import math
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable
from enum import Enum
from functools import reduce
from importlib import import_module
from typing import Any

TAG = "$"
OBJECTS_MAX = 200_000
_VALUE_MODULES = (
    "collections",
    "datetime",
    "decimal",
    "fractions",
    "ipaddress",
    "pathlib",
    "pydantic_core",
    "zoneinfo",
)
_NEW = vars(copyreg)["__newobj__"]


_CODECS: dict[type, tuple[str, Any]] = {}


def register(kind: type, name: str, parts: Any, rebuilt: Any) -> None:
    """Adds a type that cannot be pickled, with functions that take a value apart and put it together."""
    _CODECS[kind], _READERS[name] = (name, parts), rebuilt


class Unsupported(Exception):
    """A value cannot be written, or would not come back as it is. The message never quotes it."""


def described(value: object, state_of: Callable[[Any], Any] | None = None) -> Any:
    """Returns JSON that differs for different arguments, and shows ids and times as the hook reports them.

    ``state_of`` may return the state that stands for an object, or None to have it taken apart.

    Raises:
        Unsupported: the value holds something that is not data, such as a socket.
    """
    try:
        return _Writer(describes=True, state_of=state_of).write(value)
    except Unsupported:
        raise
    except Exception as error:  # from the value's own methods
        raise Unsupported(f"a {type(value).__name__} cannot be read ({type(error).__name__})") from None


def written(value: object) -> Any:
    """Returns the JSON from which ``read`` makes an equal value.

    Raises:
        Unsupported: there is none.
    """
    try:
        data = _Writer().write(value)
        copy = read(json.loads(json.dumps(data)))
        if _Writer().write(copy) == data and (not isinstance(value, BaseException) or str(copy) == str(value)):
            return data
    except Unsupported:
        raise
    except Exception as error:
        raise Unsupported(f"a {type(value).__name__} cannot be copied ({type(error).__name__})") from None
    raise Unsupported(f"a {type(value).__name__} would come back changed")


class _Writer:
    def __init__(self, *, describes: bool = False, state_of: Callable[[Any], Any] | None = None) -> None:
        self._describes, self._state_of, self._objects = describes, state_of, 0

    def write(self, value: Any) -> Any:
        kind = type(value)
        if value is None or kind is bool:
            return value
        if kind is int:
            return value if abs(value) < 2**53 else {TAG: "int", "of": hex(value)}
        if kind is float:
            return value if math.isfinite(value) else {TAG: "float", "of": repr(value)}
        if kind is str:
            return value if _is_text(value) else {TAG: "str", "of": _base64(value.encode(errors="surrogatepass"))}
        if kind is bytes:
            return {TAG: "bytes", "of": _base64(value)}
        if kind is list:
            return [self.write(each) for each in value]
        if kind is tuple:
            return {TAG: "tuple", "of": self.write([*value])}
        if kind in (set, frozenset):
            return {TAG: kind.__name__, "of": sorted(self.write([*value]), key=json.dumps)}
        if kind is dict:
            if all(type(name) is str and name != TAG and _is_text(name) for name in value):
                return {name: self.write(each) for name, each in value.items()}
            return {TAG: "dict", "of": self.write([[*each] for each in value.items()])}
        return self._object(value)

    def _name(self, kind: type) -> str:
        # Some servers load the agent's file under a random name.
        return kind.__qualname__ if self._describes else f"{kind.__module__}:{kind.__qualname__}"

    def _object(self, value: Any) -> Any:
        kind = type(value)
        if kind in _CODECS:
            return {TAG: _CODECS[kind][0], "of": self.write(_CODECS[kind][1](value))}
        if isinstance(value, type):
            return {TAG: "class", "of": self._name(value)}
        if self._describes and kind.__module__ in ("uuid", "datetime") and not hasattr(value, "fromutc"):
            text = value.isoformat() if hasattr(value, "isoformat") else str(value)
            return {TAG: kind.__name__, "of": text}
        self._objects += 1
        if self._objects > OBJECTS_MAX:
            raise Unsupported("it has too many objects")
        if self._state_of and (state := self._state_of(value)) is not None:
            return {TAG: "object", "class": self._name(kind), "of": [], "state": self.write(state)}
        if (array := array_parts(value)) is not None:
            return {TAG: "array", "of": self.write(array)}
        # The finalizer of a copy could release what the original still uses.
        if kind is object or (hasattr(kind, "__del__") and not self._describes):
            raise Unsupported(f"a {kind.__name__} is not data")
        try:
            arguments, state, items, pairs = (*_parts(value), None, None, None)[:4]
        except Unsupported:
            if not (self._describes and isinstance(value, str)):
                raise
            arguments, state, items, pairs = [str.__str__(value)], None, None, None
        parts = {"of": [*arguments], "state": state, "items": items and [*items], "pairs": pairs and dict(pairs)}
        members = {name: self.write(each) for name, each in parts.items() if each is not None}
        return {TAG: "object", "class": self._name(kind), **members}


def array_parts(value: Any) -> list[Any] | None:
    """Returns the kind, the type of the items, the shape and the bytes of an array or a NumPy scalar, or None."""
    kind, numpy = type(value), sys.modules.get("numpy")
    if kind is memoryview:
        return ["memoryview", value.format, [*value.shape], value.tobytes()]
    if (kind.__module__, kind.__name__) == ("array", "array"):
        return ["array", value.typecode, [], value.tobytes()]
    is_numpy = numpy and kind.__module__ == "numpy" and (kind is numpy.ndarray or isinstance(value, numpy.generic))
    if is_numpy and value.dtype.kind in "biufcmM":
        return [kind.__name__, value.dtype.str, [*value.shape], value.tobytes()]
    return None


def _array(parts: list[Any]) -> Any:
    kind, items, shape, data = parts
    if kind == "memoryview":
        return memoryview(data).cast(items, shape)
    if kind == "array":
        return import_module("array").array(items, data)
    array = import_module("numpy").frombuffer(data, items).reshape(shape).copy()
    return array if kind == "ndarray" else array[()]


def _parts(value: Any) -> tuple[Any, ...]:
    """Returns what ``__reduce__`` does, without the function that makes the object."""
    kind = type(value)
    if isinstance(value, Enum):
        return ((value.value,),)
    if kind.__module__ == "zoneinfo" and value.key:
        return ((value.key,),)
    try:
        make, *parts = value.__reduce_ex__(4)
    except TypeError:
        raise Unsupported(f"a {kind.__name__} is not data") from None
    if isinstance(value, BaseException):
        # The constructors of many exceptions do not accept their own ``args``, so the built-in base is used.
        _, arguments, *state = _builtin_base(kind).__reduce__(value)
        own = parts[1] if make is kind and len(parts) > 1 and isinstance(parts[1], dict) else {}
        slots = [name for each in kind.__mro__ for name in vars(each).get("__slots__", ()) if name[:2] != "__"]
        in_slots = {name: getattr(value, name) for name in slots if hasattr(value, name)}
        if isinstance(value, OSError):  # its constructor would take any two arguments for a number and its text
            names = ("args", "errno", "strerror", "filename", "filename2")
            in_slots |= {name: each for name in names if (each := getattr(value, name)) is not None}
            arguments = ()
        return arguments, {**(state[0] if state else {}), **in_slots, **own}
    if make is kind and _is_constructed(kind):
        return tuple(parts)
    if make is _NEW and parts[0][0] is kind and not _is_constructed(kind):
        return (parts[0][1:], *parts[1:])
    raise Unsupported(f"a {kind.__name__} is not data")


def _is_constructed(kind: type) -> bool:
    is_value = kind.__module__.partition(".")[0] in _VALUE_MODULES or kind in (bytearray, range)
    return is_value or issubclass(kind, Enum)


def _builtin_base(kind: type) -> Any:
    return next(each for each in kind.__mro__ if each.__module__ == "builtins")


def _is_text(value: str) -> bool:
    return value.isascii() or value.encode(errors="ignore").decode() == value


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def read(data: Any) -> Any:
    """Returns the value for JSON from ``written``. It may raise anything if a class has changed."""
    if type(data) is list:
        return [read(each) for each in data]
    if type(data) is not dict:
        return data
    members = {name: read(each) for name, each in data.items()}
    if TAG not in members:
        return members
    return _rebuilt(members) if members[TAG] == "object" else _READERS[members[TAG]](members["of"])


def _class(name: str) -> Any:
    module, _, path = name.partition(":")
    found: Any = reduce(getattr, path.split("."), import_module(module))
    if not isinstance(found, type):
        raise Unsupported(f"{name} is not a class")
    return found


def _rebuilt(members: dict[str, Any]) -> Any:
    kind, arguments, state = _class(members["class"]), members["of"], members.get("state")
    if issubclass(kind, BaseException):
        base = _builtin_base(kind)
        native: Any = next(each for each in kind.__mro__ if type(vars(each).get("__new__")) is type(len))
        value = native.__new__(kind, *arguments)
        base.__init__(value, *arguments)
    else:
        value = kind(*arguments) if _is_constructed(kind) else kind.__new__(kind, *arguments)
    if state is not None and hasattr(kind, "__setstate__"):
        value.__setstate__(state)
    elif state is not None:
        attributes, slots = state if type(state) is tuple else (state, {})
        if attributes:
            vars(value).update(attributes)
        for name, each in slots.items():
            object.__setattr__(value, name, each)
    for each in members.get("items", ()):
        value.append(each)
    for key, each in members.get("pairs", {}).items():
        value[key] = each
    return value


_READERS: dict[str, Any] = {
    "int": lambda text: int(text, 16),
    "float": float,
    "str": lambda text: b64decode(text).decode(errors="surrogatepass"),
    "bytes": b64decode,
    "tuple": tuple,
    "set": set,
    "frozenset": frozenset,
    "dict": dict,
    "class": _class,
    "array": _array,
}
