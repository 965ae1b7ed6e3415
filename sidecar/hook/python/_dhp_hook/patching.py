"""Replaces functions and classes. An adapter patches its module whole or not at all; see ``adapt``.

A replacement looks like its original to ``inspect``, ``pickle`` and tracebacks.
"""

import sys
from _thread import get_ident

from .lazy import TYPE_CHECKING, Any, Callable, Function, Lazy

if TYPE_CHECKING:
    from . import interfaces, proxy
else:
    interfaces = Lazy("interfaces")
    proxy = Lazy("proxy")

_SUBPACKAGES = ("database", "drawn", "encoding", "libraries", "network", "programs", "uses", "work")
PACKAGES = (__package__, *(f"{__package__}.{each}" for each in _SUBPACKAGES))
"""A frame is the hook's own if its module is in one of these packages."""
identity: "Callable[[object], int]" = object.__hash__
"""Tells live objects apart, as ``id`` does. That is an audit event, which costs as much as several calls."""
_FRAMES_MAX = 16
_OPTIMIZED, _COROUTINE = 0x1, 0x80
_Builtin, _Function, _Frame = type(len), type(lambda: None), type(sys._getframe())
_logged: "set[str]" = set()
_unsigned: "list[Any]" = []
_replaced: "dict[int, list[tuple[Any, str, Any]]]" = {}
"""By thread, what the adapter at work has replaced: each owner, name and earlier value."""
_INHERITED = object()
original_code: "dict[int, tuple[Any, Any]]" = {}
"""By its id, each code object that ``named`` has made, and the one that it replaces."""
before_import: "dict[str, Callable[[], None]]" = {}
"""By module: a function to call before the program imports that module."""
on_unsupported: "list[Callable[[str], None]]" = []
"""``install`` adds the function that reports a module which its adapter does not fit."""


def log_once(text: str, trace: str = "") -> None:
    """Has the sidecar log a line. The program's own output may be a tool's result, so nothing is written there."""
    if text not in _logged and len(_logged) < 100:
        _logged.add(text)
        try:  # noqa: SIM105
            proxy.notify("note", "text", text, trace=trace)
        except Exception:  # noqa: S110 - there is nowhere else to report it
            pass


def log_failure(text: str, error: BaseException) -> None:
    """Has the sidecar log a failure of the hook with its traceback, and report it to ``doctor``.

    The error's message is left out, because it may hold the program's data.
    """
    frames, trace = [], error.__traceback__
    while trace is not None:
        code = trace.tb_frame.f_code
        frames.append(f"{code.co_name} ({'/'.join(code.co_filename.split('/')[-3:])}:{trace.tb_lineno})")
        trace = trace.tb_next
    log_once(text, " < ".join(frames[::-1][:_FRAMES_MAX]))


class Refused(PermissionError):
    """The sidecar does not let a run do something. Unlike the hook's errors, this must reach the program.

    A recorded exception is stored with the name of its module, so this class cannot move.
    """


class Harmless:
    """Logs an error in the hook's own work, which must not reach the program.

    Args:
        consequence: what is lost, for the log.
    """

    def __init__(self, consequence: str) -> None:
        self._consequence = consequence

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: "BaseException | None", _: object) -> bool:
        if kind is Refused or not isinstance(error, Exception):
            return False
        self.log(error)
        return True

    def log(self, error: Exception) -> None:
        """Logs an error that the caller has caught, where a ``with`` would cost too much."""
        log_failure(f"{self._consequence}, because the hook raised {type(error).__name__}", error)


def without_own_frames(error: BaseException) -> None:
    """Removes the hook's frames from the top of a traceback."""
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_globals.get("__package__") in PACKAGES:
        trace = trace.tb_next
    BaseException.with_traceback(error, trace)


class StandIn:
    """Replaces a built-in function or method. It passes for that, and does not become a method in a class."""

    __slots__ = ("__call__", "__weakref__", "_original")  # as a slot, ``__call__`` costs no frame

    def __init__(self, original: Any, call: Function) -> None:
        self._original, self.__call__ = original, call

    def __getattribute__(self, name: str) -> Any:
        if name in ("_original", "__call__", "__get__", "__reduce__", "__reduce_ex__"):
            return object.__getattribute__(self, name)
        return getattr(object.__getattribute__(self, "_original"), name)

    def __reduce__(self) -> Any:
        return self._original.__reduce__()

    def __repr__(self) -> str:
        return repr(self._original)

    def __eq__(self, other: object) -> bool:
        return bool(self._original == (other._original if isinstance(other, StandIn) else other))

    def __hash__(self) -> int:
        return hash(self._original)


def replace(owner: Any, name: str, value: object) -> None:
    """Sets a member of a module or a class, in a way that ``adapt`` can undo."""
    before = vars(owner).get(name, _INHERITED)
    setattr(owner, name, value)
    _replaced.get(get_ident(), []).append((owner, name, before))


def finish(coroutine: Any) -> Any:
    """Runs a coroutine that never waits. So blocking and asynchronous libraries can share code."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise RuntimeError("a blocking library has tried to wait")


def wrap(owner: Any, name: str, finish: "Function | None" = None) -> "Callable[[Function], None]":
    """Returns a decorator that replaces a function or method. The replacement gets the original first.

    With ``finish``, the original blocks, and that function runs the replacement's coroutine.
    """

    def decorate(replacement: Function) -> None:
        original = getattr(owner, name)
        call = _calling(original, replacement, (original,), finish)
        if type(original) is _Builtin:
            stand_in = StandIn(original, call)
            if (home := sys.modules.get(original.__module__)) and vars(home).get(name) is original:
                replace(home, name, stand_in)  # pickle looks for it there
            replace(owner, name, stand_in)
        else:
            replace(owner, name, like(original, call))

    return decorate


def replace_class(owner: Any, subclass: Any) -> None:
    """Puts a subclass in the place of a native class. Its methods take the arguments that the native ones do."""
    [native] = subclass.__bases__
    subclass.__module__, subclass.__doc__ = native.__module__, native.__doc__
    for name, method in [*vars(subclass).items()]:
        if type(method) is _Function and not (name.startswith("_") or hasattr(method, "__wrapped__")):
            original = getattr(native, name)
            setattr(subclass, name, like(original, _calling(original, method, ())))
    replace(owner, subclass.__name__, subclass)


def _calling(
    original: Any, replacement: Function, first: "tuple[Any, ...]", finish: "Function | None" = None
) -> Function:
    """Returns a function that calls a replacement. Only the original may refuse its arguments."""

    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            try:
                result = replacement(*first, *args, **kwargs)
            except TypeError as error:
                if error.__traceback__ is None or error.__traceback__.tb_next is not None:  # it has begun
                    raise
            else:
                return result if finish is None else finish(result)
            fit = interfaces.refitted(original, replacement, first, args, kwargs, note_unsupported)
            return original(*args, **kwargs) if fit is None else call(*fit[0], **fit[1])
        except BaseException as error:
            without_own_frames(error)
            raise

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        try:
            return await call(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise

    if not callable(original):
        raise TypeError(f"{original!r} is no function")
    if not replacement.__code__.co_flags & _COROUTINE:
        return call
    is_plain = type(original) is _Function and not hasattr(original, "__wrapped__")
    if is_plain and bool(original.__code__.co_flags & _COROUTINE) != (finish is None):
        raise TypeError(f"{original.__qualname__} has changed between blocking and asynchronous")
    return call if finish else call_async  # frameworks inspect whether a callable is a coroutine function


def like(original: Any, function: Any) -> Any:
    """Gives a function the name, the attributes and the signature of the one that it replaces."""
    for name in ("__module__", "__name__", "__qualname__", "__doc__"):
        setattr(function, name, getattr(original, name, getattr(function, name)))
    if sys.version_info >= (3, 14):
        function.__annotate__ = getattr(original, "__annotate__", None)
    else:
        function.__annotations__ = getattr(original, "__annotations__", {})
    vars(function).update(getattr(original, "__dict__", {}), __wrapped__=original)
    _unsigned.append(function)
    if hasattr(inspect := sys.modules.get("inspect"), "signature"):
        sign(inspect)
    return function


def sign(inspect: Any) -> None:
    """Stores the replacements' signatures, because ``getfullargspec`` does not follow ``__wrapped__``."""
    while _unsigned:
        function = _unsigned.pop()
        if type(function.__wrapped__) is _Function:
            try:  # noqa: SIM105
                function.__signature__ = inspect.signature(function.__wrapped__)
            except Exception:  # noqa: S110 - an annotation names something that does not exist
                pass


def caller(own: int = 0) -> Any:
    """Returns the innermost frame that is not the hook's, or None. It skips the nearest ``own`` unread."""
    frame: Any = sys._getframe(1 + own)
    while frame is not None and frame.f_globals.get("__package__") in PACKAGES:
        frame = frame.f_back
    return frame


def past_wrappers(frame: Any) -> Any:
    """Returns a frame's caller, or the one behind the libraries that stand between two functions of its module.

    Tracers such as ddtrace and Sentry stand between ``subprocess.run`` and ``Popen``.
    """
    outer = frame.f_back
    while outer is not None and "-packages/" in outer.f_code.co_filename:
        outer = outer.f_back
    return outer if outer is not None and outer.f_globals is frame.f_globals else frame.f_back


def locals_of(frame: Any) -> "dict[str, Any]":
    """Returns a frame's variables.

    Before Python 3.13, reading them leaves a copy in the frame, which would keep deleted objects alive.
    """
    kept = frame.f_locals
    if type(kept) is not dict or type(frame) is not _Frame or not frame.f_code.co_flags & _OPTIMIZED:
        return kept  # type: ignore[no-any-return]
    found = kept.copy()
    if sys.getrefcount(kept) == 3:  # the frame, this function and the argument
        kept.clear()
    else:  # the program has it from `locals()`, and has not put it into itself
        for name in [name for name, value in found.items() if value is kept]:
            del kept[name], found[name]
    return found


def adapt(name: str, adapter: "Callable[[], object]") -> bool:
    """Runs the adapter of a module. If that fails, puts back all that it has replaced, and returns False.

    An adapter checks with ``interfaces.require`` what its replacements will use.
    """
    outer = _replaced.get(thread := get_ident())  # an adapter may import a module that has another
    replaced = _replaced[thread] = []
    try:
        adapter()
    except Exception as error:
        failure = error
    else:
        return True
    finally:
        if outer is None:
            del _replaced[thread]
        else:
            _replaced[thread] = outer
    for owner, member, before in reversed(replaced):
        delattr(owner, member) if before is _INHERITED else setattr(owner, member, before)
    note_unsupported(name, repr(failure), failure)
    return False


def note_unsupported(name: str, reason: str, error: "Exception | None" = None) -> None:
    """Logs that the hook does not cover a module, and has it count as an unrecorded use."""
    text = f"this version of {name} is not supported, so its use is not recorded: {reason}"
    log_once(text) if error is None else log_failure(text, error)
    with Harmless(f"{name} may be missing from a task's journal"):
        for listener in on_unsupported:
            listener(name)
