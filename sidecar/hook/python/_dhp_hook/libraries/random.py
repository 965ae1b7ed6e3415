"""Covers ``random``, and with it ``secrets``. A generator that the program has seeded is left alone."""

import sys

from .. import runs
from ..drawn import askers
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, StandIn, caller, like, log_once, replace, without_own_frames, wrap

if TYPE_CHECKING:
    from ..drawn import draws
else:
    draws = Lazy("drawn.draws")

_METHODS = (
    "betavariate", "binomialvariate", "choice", "choices", "expovariate", "gammavariate", "gauss", "getrandbits",
    "lognormvariate", "normalvariate", "paretovariate", "randbytes", "randint", "random", "randrange", "sample",
    "shuffle", "triangular", "uniform", "vonmisesvariate", "weibullvariate",
)  # fmt: skip
_SECRET_METHODS = (
    "_randbelow", "choice", "choices", "getrandbits", "randbytes", "randint", "random", "randrange", "sample",
    "uniform",
)  # fmt: skip
_SELECTING = ("choice", "choices", "sample", "shuffle")
"""These methods are replayed for libraries too. They order or select data, so no call shows their draws."""
_work, _getframe = runs.work.get, sys._getframe
_harmless = Harmless("a random value cannot be replayed")


def patch(module: Any) -> None:
    """Covers the module's functions, ``Random()`` without a seed, and ``SystemRandom``."""
    kind, shared = module.Random, module._inst
    names = [each for each in _METHODS if hasattr(kind, each)]
    is_unseeded = [True]

    def note_state(generator: Any, *, is_known: bool) -> None:
        """Replays a generator's draws only while the program cannot know its state."""
        if generator is shared:
            is_unseeded[0] = not is_known
        elif type(generator) is kind and is_known:
            for name in names if "_dhp_is_active" in vars(generator) else ():
                vars(generator).pop(name, None)
            vars(generator).pop("_dhp_is_active", [True])[0] = False
        elif type(generator) is kind and "_dhp_is_active" not in vars(generator):
            covered = {askers.AGENT: names, askers.LIBRARY: _SELECTING}.get(askers.of(caller())[1], ())
            is_active = [True]
            for name in covered:
                generator._dhp_is_active = is_active
                setattr(generator, name, _stand_in(kind, getattr(generator, name), name, is_active))

    @wrap(kind, "seed")
    def seed(original: Function, generator: Any, /, *args: Any, **kwargs: Any) -> None:
        original(generator, *args, **kwargs)
        with _harmless:
            note_state(generator, is_known=(args[0] if args else kwargs.get("a")) is not None)

    def state(original: Function, generator: Any, /, *args: Any, **kwargs: Any) -> Any:
        with _harmless:
            note_state(generator, is_known=True)
        return original(generator, *args, **kwargs)

    wrap(kind, "getstate")(state)
    wrap(kind, "setstate")(state)
    for name in ("seed", "getstate", "setstate"):
        replace(module, name, getattr(shared, name))
    for name in names:
        replace(module, name, _stand_in(kind, getattr(module, name), name, is_unseeded))
    _patch_system_random(module)


def _stand_in(kind: type, original: Function, name: str, is_active: "list[bool]") -> StandIn:
    """Returns a method that gives each of the agent's draws a generator of its own."""

    def call(*args: Any, **kwargs: Any) -> Any:
        function = original
        if is_active[0] and (run := _work().run) is not None:
            try:
                frame, origin, _ = askers.of_value(_getframe().f_back)
                is_own = origin is askers.AGENT
                # A choice among characters makes a name or a nonce, which must be new.
                selects = (
                    origin is askers.LIBRARY
                    and name in _SELECTING
                    and not (args and isinstance(args[0], (str, bytes)))
                )
                if (is_own or selects) and (drawn := draws.of(run)) is not None:
                    function = getattr(drawn.generator(frame, kind, is_own=is_own), name)
            except Exception as error:  # the draw is new, which at worst costs a review
                _harmless.log(error)
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise

    return StandIn(original, call)


def _patch_system_random(module: Any) -> None:
    kind = module.SystemRandom
    system_bits = kind.getrandbits

    class Tape(module.Random):  # type: ignore[misc]
        """Takes its bits from an earlier run for as long as they fit, and else from the system."""

        def __init__(self) -> None:  # Python 3.9 would take an argument for a seed
            self.earlier: list[list[Any]] = []
            self.used: list[list[Any]] = []

        def getrandbits(self, count: int) -> int:
            fits = self.earlier and self.earlier[-1][0] == count
            bits = int(self.earlier.pop()[1], 16) if fits else system_bits(self, count)
            self.used.append([count, f"{bits:x}"])
            return bits

        def random(self) -> float:
            return self.getrandbits(53) / (1 << 53)

    def cover(name: str) -> None:
        original = getattr(kind, name)

        def call(generator: Any, /, *args: Any, **kwargs: Any) -> Any:
            def draw(earlier: Any) -> "tuple[Any, Any]":
                tape = Tape()
                tape.earlier += reversed(earlier or ())
                return getattr(tape, name)(*args, **kwargs), tape.used

            if (
                (run := _work().run) is not None
                and type(generator) is kind
                and _are_plain(*args, *kwargs.values())
            ):
                try:
                    source = ",".join([name, *(f"{each:x}"[:32] for each in args if type(each) is int)])
                    for result in draws.drawn_secret(run, _getframe().f_back, source, draw):
                        return result
                except Exception as error:  # if it is the program's own, the original raises it again
                    log_once(f"a random value cannot be replayed, because of a {type(error).__name__}")
            try:
                return original(generator, *args, **kwargs)
            except BaseException as error:
                without_own_frames(error)
                raise

        replace(kind, name, like(original, call))

    for each in _SECRET_METHODS:
        cover(each)


def _are_plain(*arguments: object) -> bool:
    """Whether a draw can be made again after an error, without running any of the program's code twice."""
    return all(each is None or type(each) in (int, float, str, bytes, list, tuple, range) for each in arguments)
