"""The hook's quick ways give the results of the plain ones."""

import random
import sys
from pathlib import Path
from unittest import mock

from sidecar import hook

with mock.patch.object(sys, "path", [*sys.path, str(Path(hook.__file__).with_name("python"))]):
    from _dhp_hook.drawn import search


def test_parts_are_found_in_a_text_that_begins_like_the_last_one(monkeypatch):
    monkeypatch.setattr(search, "_BLOCK", 4)
    chance, text = random.Random(0), ""
    for _ in range(3000):
        text = text[: chance.randrange(40)] + "".join(chance.choices("abc", k=chance.randrange(9)))
        parts = chance.sample(["abc", "aaa", "cbca", "ababa", "cc"], chance.randrange(6))
        assert search.occurring("test", parts, text) == [each for each in parts if each in text]
