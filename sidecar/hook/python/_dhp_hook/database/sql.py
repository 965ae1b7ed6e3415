"""Tells what a text of SQL does to its connection, as far as its words show. When unsure, it says "may write"."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

# The kinds of statement that are always sent, also while a transaction is replayed.
BEGIN, COMMIT, ROLLBACK, SAVEPOINT, RELEASE, SESSION = "begin", "commit", "rollback", "savepoint", "release", "set"
# These are recorded too, and must give the same result again.
UNDO, TRY_LOCK = "rollback to", "try lock"
# These are replayed. A script commits by itself, or cannot run in a transaction.
READ, MAY_WRITE, WRITE, SCRIPT = "read", "may write", "write", "script"
# These cannot be recorded.
STREAM, STREAM_IN = "stream", "stream in"

_CACHED_MAX = 4096
_BY_WEIGHT = (SESSION, READ, MAY_WRITE, WRITE, SCRIPT, STREAM, STREAM_IN)
_COMMON = r"""--[^\n]*|/\*.*?\*/|'[^']*(?:''[^']*)*'|"[^"]*(?:""[^"]*)*"|;"""
_POSTGRES_TEXTS = r"(?<![\w$])(?:[eE]'[^'\\]*(?:(?:\\.|'')[^'\\]*)*'|(\$(?:[^\W\d]\w*)?\$).*?\1)"
_TOKENS = {
    True: re.compile(f"{_POSTGRES_TEXTS}|{_COMMON}", re.DOTALL),
    False: re.compile(rf"`[^`]*`|\[[^\]]*\]|{_COMMON}", re.DOTALL),
}
_NAME = r"((?:[\w$]+\s*\.\s*)*)([\w$]+)"
_TARGET = re.compile(
    r"\b(?:into|(?<!for )(?<!key )(?<!do )(?<!on )update(?: or \w+)?|delete from|truncate(?: table)?|"
    rf"(?:drop|alter|create(?: temp\w*| unlogged)?) (?:table|view)(?: if (?:not )?exists)?)(?: only)? {_NAME}"
)
_ROW_WRITE = re.compile(
    r"\b(?:(?:insert|replace|merge)(?: or \w+)? into|(delete) from|(?<!for )(?<!key )(?<!do )(?<!on )(update)"
    rf"(?: or \w+)?)(?: only)? {_NAME}"
)
_CHANGES = re.compile(r"\b(?:into|(?<!for )(?<!key )update|delete|pg_notify)\b")
_SETTING = re.compile(r"(?:set|reset) (?:(local) |session (?!authorization))?(session authorization|[\w.]+)")
_NAMES_TENANT = re.compile(r"search_path|schema|role|session authorization|all|\w+\.[\w.]+")
_PURE = frozenset(
    """abs age all and any array array_agg array_length array_position array_to_string as avg between
    bool_and bool_or btrim by cardinality case cast ceil char char_length character coalesce
    col_description concat concat_ws count current_database current_schema current_schemas
    current_setting date date_part date_trunc decimal decode dense_rank distinct else encode except
    exists extract filter first_value floor format format_type from generate_series greatest having ilike
    in intersect is join json_agg json_build_object jsonb_agg jsonb_array_elements jsonb_array_length
    jsonb_build_object jsonb_each jsonb_each_text lag lateral lead least left length like limit lower
    ltrim materialized max md5 min not now nullif numeric obj_description offset on or over
    pg_get_constraintdef pg_get_expr pg_get_indexdef pg_table_is_visible pg_type_is_visible
    plainto_tsquery position power random rank regexp_replace replace right round row row_number
    row_to_json rtrim select similarity split_part sqrt string_agg substr substring sum then timestamp
    to_char to_date to_json to_jsonb to_regclass to_regtype to_timestamp to_tsquery to_tsvector trim
    ts_rank union unnest upper using values varchar version when where""".split()  # noqa: SIM905
)
"""Postgres's words before a bracket that change nothing. After any other, the server is asked."""
_LOCKS = re.compile(r"set_config|pg_(?:try_)?advisory_(?:lock|unlock)(?:_shared|_all)?")
_TAKES_LOCK = re.compile(
    r"\Alock\b|\Abegin (?:immediate|exclusive)|\bfor (?:no key |key )?(?:update|share)\b|advisory_(?:xact_)?lock"
)
_ENSURES = re.compile(r"insert (?:or ignore |.*\bon conflict\b.*\bdo nothing\b)")
_VERBS = {
    "begin": BEGIN, "start": BEGIN, "commit": COMMIT, "end": COMMIT, "rollback": ROLLBACK, "abort": ROLLBACK,
    "savepoint": SAVEPOINT, "release": RELEASE, "show": READ, "lock": READ, "analyze": READ,
    "execute": MAY_WRITE, "declare": STREAM, "fetch": STREAM, "move": STREAM, "listen": STREAM,
    **dict.fromkeys(("", "set", "reset", "discard", "prepare", "deallocate", "close", "unlisten"), SESSION),
    **dict.fromkeys(("attach", "detach", "load"), SESSION),
    **dict.fromkeys(("insert", "update", "delete", "replace", "merge", "notify", "truncate"), WRITE),
}  # fmt: skip
_QUERY_PRAGMAS = re.compile(r"pragma (?:\w+\.)?(?:\w+_(?:info|xinfo|list|check)\b|user_version\Z)")


class Statement(NamedTuple):
    """One text of SQL, which may have several statements.

    Attributes:
        shown: the text without its comments and literals.
        words: the words of ``shown``, in lower case.
        tables: the tables that it changes.
        local: the table that it changes, if that may be a temporary one.
        settings: the statements in it that change the connection, if it has others too.
        setting: the name of a setting that may decide whose rows later statements see, or "".
        is_local: that setting ends with the transaction.
        locks: it takes a lock that a query would not.
        ensures: it inserts only rows that are missing.
        bare: the text without its comments, or "" if it has none.
        only_selects: it is a query that leaves its connection as it is.
    """

    kind: str
    shown: str
    words: frozenset[str] = frozenset()
    tables: tuple[str, ...] = ()
    local: str = ""
    settings: tuple[str, ...] = ()
    setting: str = ""
    is_local: bool = False
    locks: bool = False
    ensures: bool = False
    bare: str = ""
    only_selects: bool = False

    @property
    def is_query(self) -> bool:
        """Whether a run may add it to a transaction, or leave it out."""
        return self.kind == READ and not self.locks

    @property
    def name(self) -> str:
        """The name of the savepoint in this statement."""
        return self.shown.split()[-1].lower()

    @property
    def makes_temporary(self) -> bool:
        """Whether it makes a temporary table or view."""
        return "create" in self.words and not self.words.isdisjoint(("temp", "temporary", "pg_temp"))

    @property
    def empties(self) -> bool:
        """Whether it removes all rows of its tables. A foreign key's ``ON DELETE`` does not."""
        deletes = {"delete", "from"} <= self.words or not self.words.isdisjoint(("drop", "truncate"))
        return deletes and "where" not in self.words


def parse(text: str, is_postgres: bool) -> Statement:
    """Returns what a text does."""
    return (_cached if len(text) <= _CACHED_MAX else _parse)(text, is_postgres)


def row_writes(shown: str) -> list[tuple[str, str]]:
    """Returns each table whose rows a ``Statement.shown`` writes, with "insert", "update" or "delete"."""
    found = _ROW_WRITE.findall(shown.lower())
    return [*{(table, deletes or updates or "insert") for deletes, updates, _, table in found}]


def _parse(text: str, is_postgres: bool) -> Statement:
    found = _combined(text, is_postgres)
    bare = _without_comments(text, is_postgres) if "--" in text or "/*" in text else ""
    found = found._replace(locks=bool(_TAKES_LOCK.search(found.shown.lower())), bare=bare)
    does_more = found.tables or found.settings or found.setting or "create" in found.words
    return found._replace(only_selects=found.is_query and not does_more)


def _without_comments(text: str, is_postgres: bool) -> str:
    """Returns ``Statement.bare``. A planner's hint stays, and so do comments whose end is not certain."""
    pieces, at = [], 0
    for token in _TOKENS[is_postgres].finditer(text):
        if token[0].startswith(("--", "/*")) and not token[0].startswith("/*+"):
            if "/*" in token[0][2:] or "\r" in token[0].rstrip():
                return ""
            pieces.append(text[at : token.start()].strip())
            at = token.end()
    rest = text[at:].strip()
    return (" ".join(filter(None, pieces)) + (rest if rest == ";" else f" {rest}")).strip() if at else ""


def _combined(text: str, is_postgres: bool) -> Statement:
    pieces = _split(text, is_postgres)
    parts = [_single(shown, is_postgres) for _, shown in pieces]
    if len(parts) <= 1:
        return parts[0] if parts else Statement(SESSION, "")
    kinds = [each.kind for each in parts]
    data = [each for each in kinds if each in _BY_WEIGHT]
    kind, ends = max(data, key=_BY_WEIGHT.index, default=SESSION), [each for each in kinds if each not in data]
    if ends and kind == SESSION and set(ends) <= {BEGIN, SAVEPOINT}:
        kind = BEGIN
    elif ends and (ends[0] != BEGIN or ends[-1] not in (COMMIT, ROLLBACK) or TRY_LOCK in ends):
        kind = STREAM_IN
    elif (ends or not is_postgres) and kind in (MAY_WRITE, WRITE):
        kind = SCRIPT
    last = next((each for each in reversed(parts) if each.setting), parts[0])
    return Statement(
        kind, "; ".join(each.shown for each in parts), frozenset().union(*(each.words for each in parts)),
        tuple(dict.fromkeys(name for each in parts for name in each.tables)), "",
        tuple(piece[0] for piece, each in zip(pieces, parts) if each.kind == SESSION), last.setting, last.is_local,
    )  # fmt: skip


_cached = lru_cache(2048)(_parse)


def _split(text: str, is_postgres: bool) -> list[tuple[str, str]]:
    """Returns each statement, as it is and without comments and literals."""
    found: list[tuple[str, str]] = []
    shown: list[str] = []
    start = at = 0
    for token in (*_TOKENS[is_postgres].finditer(text), None):
        shown.append(text[at : token.start() if token else None])
        first, at = (token[0][0], token.end()) if token else (";", len(text))
        if first in '"`[' and token:
            shown.append(re.sub(r"\W", "_", token[0][1:-1]))
        elif first != ";":
            shown.append(" " if first in "-/" else "?")
        elif token and _is_in_body(plain := " ".join("".join(shown).split())):
            shown = [plain, ";"]
        else:
            plain = re.sub(r"(?<![\w$])\d[\w.]*", "?", " ".join("".join(shown).split()))
            found += [(text[start:at], plain)] if plain else []
            shown, start = [], at
    return found


def _is_in_body(shown: str) -> bool:
    """Whether a semicolon after this text is inside a trigger or a function."""
    has_body = re.match(r"(?is)create (?:(?:temp\w* )?trigger .*\bbegin\b|.*\bbegin atomic\b)", shown)
    return bool(has_body) and not re.search(r"(?i); ?end\Z", shown)


def _single(shown: str, is_postgres: bool) -> Statement:
    text = shown.lower()
    words, verb = frozenset(re.findall(r"[\w$]+", text)), next(iter(re.findall(r"\w+", text[:80])), "")
    kind = _kind(text, verb, words, is_postgres)
    targets = _TARGET.findall(text) if kind in (READ, WRITE, SCRIPT, STREAM_IN) else []
    is_plain = len(targets) == 1 and targets[0][0].strip(". ") in ("", "temp", "pg_temp")
    found = Statement(kind, shown, words, tuple(name for _, name in targets), targets[0][1] if is_plain else "")
    if kind != SESSION:
        return (
            found._replace(words=frozenset())
            if verb == "pragma"
            else found._replace(ensures=bool(_ENSURES.match(text)))
        )
    if (setting := _SETTING.match(text)) and _NAMES_TENANT.fullmatch(setting[2]):
        return found._replace(setting=setting[2], is_local=bool(setting[1]))
    if "set_config" in words or verb == "attach":
        return found._replace(setting=text, is_local=bool(re.search(r"\btrue ?\)", text)))
    return found._replace(setting="all") if text == "discard all" else found


def _kind(text: str, verb: str, words: frozenset[str], is_postgres: bool) -> str:
    if verb in ("select", "with", "values", "table", "explain"):
        return _query_kind(text, is_postgres)
    if re.match(r"(?:prepare transaction|(?:commit|rollback) prepared)\b|copy .*\bfrom (?!.*\bto\b)", text):
        return STREAM_IN
    if verb == "rollback" and "to" in words:
        return UNDO
    if verb == "pragma":
        is_stored = re.match(r"pragma (?:\w+\.)?(?:user_version|application_id) ?[=(]", text)
        return SCRIPT if is_stored else READ if _QUERY_PRAGMAS.match(text) else SESSION
    if verb in ("create", "alter", "drop", "grant", "revoke", "comment", "refresh"):
        if not words.isdisjoint(("concurrently", "database", "tablespace", "system", "subscription")):
            return SCRIPT
        # Programs make sure of their tables once in each process, so any run may do that or leave it out.
        return READ if re.match(r"create (?:\w+ ){1,2}if not exists ", text) and "select" not in words else WRITE
    return STREAM if verb == "copy" else _VERBS.get(verb, SCRIPT)


def _query_kind(text: str, is_postgres: bool) -> str:
    if _CHANGES.search(text):
        return WRITE
    functions = set(re.findall(r"([^\W\d][\w$]*) ?\(", text)) - _PURE if is_postgres else set()
    locks = [each for each in functions if _LOCKS.fullmatch(each)]
    if locks and functions.difference(locks, ("hashtext", "hashtextextended")):
        return STREAM_IN
    if locks:
        return TRY_LOCK if any("try" in each for each in locks) else SESSION
    return MAY_WRITE if functions else READ
