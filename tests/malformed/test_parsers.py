"""Each parser in ``bridge/`` rejects its input with its own error, or can serialise what it parsed."""

from __future__ import annotations

from random import Random

from tests.integration.support.raw_scripts import COMPLETED, WORKING, artifact
from tests.malformed.mutate import changed, damaged, text_of
from tests.malformed.parsers import one
from tests.malformed.requests import Maker

SEED, TEXTS = 3, 3000


def test_parsers_take_anything() -> None:
    dice = Random(SEED)
    maker = Maker(dice, ["t"], "http://x/")
    for _ in range(TEXTS):
        value = dice.choice((maker.asked()[1], WORKING, COMPLETED, artifact("x")))
        for _ in range(dice.choice((0, 1, 1, 2, 3))):
            value = changed(value, dice)
        text = text_of(value)
        one(damaged(text, dice) if dice.random() < 0.1 else text)
