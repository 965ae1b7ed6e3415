"""Finds the secrets in an export's texts, and gives each a stand-in.

A secret is found by its name or its form, and is then replaced wherever it occurs. So the agent of a test is given
stand-ins, and makes requests with them, just where the exported task had the secrets. A stand-in is as long as its
secret and keeps its separators, so that it is parsed, cut and escaped alike.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final
from urllib.parse import quote, quote_plus, unquote_to_bytes

from bridge.calls.identity.credentials import secret_spans

PASSWORD, URL_PASSWORD, PRIVATE_KEY, TOKEN = (
    "a password",
    "a password in a URL",
    "a private key",
    "a key or a token",
)
UNKNOWN: Final = "a value that may be a secret"

_PASSWORD_NAME: Final = rb"(?:passw(?:or)?d|passphrase|(?<![a-z])(?:pwd|pass|pw))"
_TOKEN_NAME: Final = (
    rb"(?:token(?<!pagetoken)(?<!(?:page|next|sync|tion).token)(?<!(?:next|sync|tion)token)|secret"
    rb"|(?:api|access|account|secret|private)[-_ ]?key)"
)
_QUOTED: Final = rb"""\\*["'`]([^"'`\\\n]{1,200})\\*["'`]"""
_BARE: Final = rb"""((?:[^\s"'`\\&<]|&(?!\w+=)){1,200})"""
_VALUE: Final = rb"(?:%b|%b)" % (_QUOTED, _BARE)
# Beyond what stored requests hide, which must stay quick. The text is in lower case.
_NAMED: Final = tuple(
    (kind, re.compile(pattern))
    for kind, pattern in (
        (URL_PASSWORD, rb"""://[^\s"\\/:@]{0,100}:(?!\d{1,5}[/?#])([^\s"'\\]{1,200})@(?=[\w\[%])"""),
        (PASSWORD, rb"""(?:passw(?:or)?d|passphrase|_pwd|_pass)\\*["']?\ {0,3}(?:=>|=(?!=)|:)\ {0,3}""" + _VALUE),
        (PASSWORD, _PASSWORD_NAME + rb"=(?![/=])" + _VALUE),
        (PASSWORD, rb"(?:--passw(?:or)?d|sshpass -p) (?!-)" + _VALUE),
        (PASSWORD, rb"(?:password|identified by) " + _QUOTED),
        (PASSWORD, rb"(?:password|passphrase)(?: for [\w@.-]+)?(?: is| was| to)?:? (?=[^\s\d]{0,50}\d)" + _VALUE),
        (PASSWORD, rb"""curl\b[^\n|;]{0,300}? (?:-u|--user)[ =]["']?[^\s:]{1,100}:""" + _BARE),
        (PASSWORD, rb"mysql\w{0,8}\b[^\n|;]{0,300}? -p" + _VALUE),
        (TOKEN, _TOKEN_NAME + rb"""\\*["']?(?: is |\ {0,3}[=:]\ {0,3})\\*["']?(?=\S{0,50}\d)([\w+/.~-]{12,}=*)"""),
        (TOKEN, rb"--(?:token|secret|api-key) ([\w+/.~-]{8,}=*)"),
        (TOKEN, rb"""authorization\\*["']?[:=] ?\\*["']?(?:basic|token) ([\w+/.~-]{8,}=*)"""),
        (TOKEN, rb"(?:hooks\.slack\.com/services/\w+/\w+|discord(?:app)?\.com/api/webhooks/\d+)/([\w-]{16,})"),
    )
)  # fmt: skip
_ISSUED = re.compile(
    rb"(?:(?<![A-Za-z0-9])|(?<=\\[nt]))(?:(?:sk-(?:proj-|ant-)?|[sr]k_(?:live|test)_|whsec_|gh[pousr]_|github_pat_"
    rb"|glpat-|xox[abeprs]-|xapp-|xai-|gsk_|hf_|npm_|pypi-|dhp_|AIza|ya29\.|SG\.[\w-]{16,}\.)"
    rb"(?=[\w-]{0,50}[\dA-Z])([\w-]{16,})|A[KS]IA([A-Z0-9]{16})\b)"
)
_SIGNS: Final = (
    b"://", b"_", b"-", b"pass", b"pw", b"identified", b"curl", b"token", b"secret", b"key", b"authoriz", b"hooks",
    b"credential", b"jwt", b"cookie", b"cv", b"pin", b"sig", b"bearer", b"eyj", b"aiza", b"akia", b"asia", b"ya29",
    b"sg.",
)  # fmt: skip
"""Each pattern needs one of these. Most short texts and much data have none, and are not searched."""
_RANDOM = re.compile(
    rb"(?<![\w+-])(?!\d{4}-\d\d-)(?=[\w+-]{8})"
    rb"(?:(?=[\w+-]*\d)(?=[\w+-]*[A-Za-z])|(?=[A-Za-z]*[_+-][A-Za-z]*[_+-])|(?=[\w+-]{20})|(?<=Bearer ))[\w+-]+"
)
_NO_VALUE = re.compile(
    rb"(?is)\[redacted.*|[*x.#_-]+|null|none|nil|true|false|str|string|\?|%s|\$\{?[A-Za-z_]+\}?|\$\d|[<{]+[^\d]*[>}]*"
    rb"|%\(.*|[a-z_.]+[(\[].*|(?:self|this|os|process|args|config|settings)\.[\w.]+"
)
_COMMON = re.compile(
    rb"(?i)pass(word)?|secret|token|admin|root|user|guest|test|example|default|postgres|mysql|redis|mongo|localhost"
    rb"|required|the|an?|is|not?|yes|.|\d\d"
)
"""Such a password is replaced only where it is named, because the word has other uses."""
_KEPT = re.compile(rb"""%[0-9A-Fa-f]{2}|\\.|[\s&<'"@/:,;.=]""")
_DISTINCT_MIN: Final = 8


def find(text: bytes) -> Iterator[tuple[int, int, str]]:
    """Yields the start, the end and the kind of each secret in a text, in order."""
    lowered = text.lower()
    if not any(each in lowered for each in _SIGNS):
        return
    spans = [(*each.span(each.lastindex or 0), TOKEN) for each in _ISSUED.finditer(text)]
    spans += [
        (*each.span(each.lastindex or 0), kind) for kind, named in _NAMED for each in named.finditer(lowered)
    ]
    spans += [(start, end, _kind(lowered[max(0, start - 40) : start])) for start, end in secret_spans(text)]
    at = 0
    for start, end, kind in sorted(spans, key=lambda each: (each[0], -each[1])):
        if start < at:
            continue
        if kind == PRIVATE_KEY:  # a program may handle each line by itself
            lines = re.compile(rb"(?:\\+[nr]|\s)*+((?:[\w+/=]|\\+/)+)").finditer(text, start, end)
            yield from ((*each.span(1), kind) for each in lines if len(each[1]) > 3)
        else:
            is_quoted = text[start - 1 : start] in (b'"', b"'") or kind == URL_PASSWORD
            value = text[start:end] if is_quoted else text[start:end].rstrip(b".,;:)]}")
            if not _is_secret(value, kind) or (not is_quoted and _is_variable(text, start, start + len(value))):
                continue
            yield start, start + len(value), kind
        at = end


def _kind(before: bytes) -> str:
    if before.endswith(b"private key-----"):
        return PRIVATE_KEY
    if re.search(rb"://[^\s/]*:\Z", before):
        return URL_PASSWORD
    return PASSWORD if re.search(rb"(?:pass|pwd|pin|cv[cv])\w*\W*\Z", before) else TOKEN


def _is_variable(text: bytes, start: int, end: int) -> bool:
    """Returns whether a value without quotes is a name in a program: in an object, or a call's last argument."""
    is_member = re.search(rb"""["']:\ ?\Z""", text[max(0, start - 3) : start]) is not None
    return re.fullmatch(rb"[A-Za-z_.]+", text[start:end]) is not None and (
        is_member or text[end : end + 1] == b")"
    )


def _is_secret(value: bytes, kind: str) -> bool:
    is_word = len(value) < _DISTINCT_MIN or (value.isalpha() and len(value) < 2 * _DISTINCT_MIN)
    return bool(value) and _NO_VALUE.fullmatch(value) is None and not (kind == TOKEN and is_word)


def kind_of_member(name: str, value: bytes) -> str:
    """Returns the kind of secret that the whole value of a JSON member is by its name, or ""."""
    kind = _kind_by_name(name[-40:])
    is_whole = kind == PASSWORD or not re.search(rb"\s", value)  # "Bearer TOKEN" is found by its form
    return kind if kind and is_whole and _is_secret(value, kind) else ""


@lru_cache(1024)
def _kind_by_name(name: str) -> str:
    return next((kind for _, _, kind in find(b'"%b":"a1b2c3d4e5f6"' % name.encode(errors="replace"))), "")


def random_values(text: bytes) -> list[bytes]:
    """Returns the words of a text that look like a key or an id."""
    return _RANDOM.findall(re.sub(rb"\\(?:u\w{4}|.)", b" ", text))


_ENCODINGS: Final[tuple[Callable[[bytes], bytes], ...]] = (
    lambda text: text,
    lambda text: json.dumps(text.decode(errors="replace"))[1:-1].encode(),
    lambda text: text.replace(b"/", b"\\/"),
    lambda text: quote(text, safe="").encode(),
    lambda text: quote_plus(text).encode(),
    unquote_to_bytes,
)


class StandIns:
    """The secrets of one export. All its texts are ``learn``ed before one is ``replaced``.

    Attributes:
        kinds: the kind of each secret.
    """

    def __init__(self) -> None:
        self.kinds: dict[bytes, str] = {}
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
        for encode in () if _COMMON.fullmatch(secret) else _ENCODINGS:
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
    if len(spelling) >= _DISTINCT_MIN and not (spelling.isalpha() or spelling.isdigit()):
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
