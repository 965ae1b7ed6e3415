"""Gives each secret in an export's texts a stand-in.

A secret is found by its name or its form, and is then replaced wherever it occurs. So the agent of a test is given
stand-ins, and makes requests with them, just where the exported task had the secrets. A stand-in is as long as its
secret and keeps its separators, so that it is parsed, cut and escaped alike.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from bridge.calls.identity.detector import COMMON, DISTINCT_MIN, ENCODINGS, find

UNKNOWN: Final = "a value that may be a secret"
_RANDOM = re.compile(
    rb"(?<![\w+-])(?!\d{4}-\d\d-)(?=[\w+-]{8})"
    rb"(?:(?=[\w+-]*\d)(?=[\w+-]*[A-Za-z])|(?=[A-Za-z]*[_+-][A-Za-z]*[_+-])|(?=[\w+-]{20})|(?<=Bearer ))[\w+-]+"
)
_KEPT = re.compile(rb"""%[0-9A-Fa-f]{2}|\\.|[\s&<'"@/:,;.=]""")


def random_values(text: bytes) -> list[bytes]:
    """Returns the words of a text that look like a key or an id."""
    return _RANDOM.findall(re.sub(rb"\\(?:u\w{4}|.)", b" ", text))


class StandIns:
    """The secrets of one export. All its texts are ``learn``ed before one is ``replaced``.

    Attributes:
        kinds: the kind of each secret.
        searched: hashes of the JSON members that have been learned. Each prompt repeats the earlier ones.
    """

    def __init__(self) -> None:
        self.kinds: dict[bytes, str] = {}
        self.searched: set[int] = set()
        self._stand_ins: dict[bytes, bytes] = {}
        self._forms: dict[bytes, tuple[bytes, bytes]] = {}  # the secret and the replacement, by each spelling
        self._pattern: re.Pattern[bytes] | None = None

    def learn(self, text: bytes) -> None:
        """Notes the secrets in a text."""
        for start, end, kind in find(text):
            self.add(text[start:end], kind)

    def add(self, secret: bytes, kind: str) -> None:
        """Notes a secret."""
        if secret in self.kinds or secret in self._forms:
            return
        self.kinds[secret], self._pattern = kind, None
        stand_in = self._stand_ins[secret] = _stand_in(secret, len(self.kinds))
        for encode in () if COMMON.fullmatch(secret) else ENCODINGS:
            self._forms.setdefault(encode(secret), (secret, encode(stand_in)))

    def of(self, secret: bytes) -> bytes:
        """Returns the stand-in of a secret, in the same spelling."""
        return self._stand_ins.get(secret) or self._forms[secret][1]

    def replaced(self, text: bytes, met: Callable[[bytes], None]) -> bytes:
        """Returns a text with stand-ins, and calls ``met`` with each secret that it had."""
        if self._pattern is None:
            spellings = map(_occurrence, sorted(self._forms, key=len, reverse=True))
            self._pattern = re.compile(b"|".join(spellings) or rb"(?!)")
        if len(self._stand_ins) > len({secret for secret, _ in self._forms.values()}):
            for start, end, _ in [*find(text)]:
                if (secret := text[start:end]) in self.kinds and secret not in self._forms:
                    met(secret)
                    text = text[:start] + self._stand_ins[secret] + text[end:]

        def replace(found: re.Match[bytes]) -> bytes:
            secret, stand_in = self._forms[found[0]]
            met(secret)
            return stand_in

        return self._pattern.sub(replace, text)


def _occurrence(spelling: bytes) -> bytes:
    """Returns the pattern for a secret. A short one or a word counts only as a whole word, and not as a name."""
    text = re.escape(spelling)
    if len(spelling) >= DISTINCT_MIN and not (spelling.isalpha() or spelling.isdigit()):
        return text
    before = rb"(?:(?<![A-Za-z0-9]%b)|(?<=\\[nt]%b)|(?<=%%[0-9A-F]{2}%b)|(?<= -p%b))" % ((text,) * 4)
    return text + before + rb'(?![A-Za-z0-9]|\\*":)'


def _stand_in(secret: bytes, number: int) -> bytes:
    kept = {at for each in _KEPT.finditer(secret) for at in range(*each.span())}
    free = [at for at in range(len(secret)) if at not in kept] or [*range(len(secret))]
    name = b"REDACTED%d" % number if len(free) >= len(b"REDACTED%d" % number) else b"X%d" % number
    letters = (b"%d" % number).rjust(len(free), b"9") if secret.isdigit() else name.ljust(len(free), b"x")
    letters = letters if letters != secret else b"8" + letters[1:]
    result = bytearray(secret)
    for at, letter in zip(free, letters[-len(free) :], strict=True):
        result[at] = letter
    return bytes(result)
