"""Recognizes AWS's reads, which most of its protocols send by POST. The host may be any, such as an emulator's."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from bridge.calls.services.aws_reads import BY_PATH, BY_TARGET, BY_VERSION

_CBOR_PATH: Final = re.compile(r"/service/([\w.]+)/operation/(\w+)\Z")
_SIGNING_NAME: Final = re.compile(r"AWS4-\S+ Credential=[^/]+/\d{8}/[\w-]+/([\w-]+)/aws4_request")
_DATED: Final = re.compile(r"\d{4}-\d\d-\d\d")
_OPERATION: Final = re.compile(r"[A-Z][a-z]\w*")
_READING_VERB: Final = re.compile(r"(Batch)?(Describe|Get|List|Query|Search|Select)")
_QUERY_MARKS: Final = frozenset({"X-Amz-Credential", "AWSAccessKeyId", "MessageBody", "QueueUrl", "TopicArn"})


def names_action(host: str, query: Mapping[str, str], headers: Mapping[str, str]) -> bool:
    """Returns whether a URL names an operation of the query protocol that is no read. It works by GET too.

    Other clouds have copied the protocol. Only an operation's verb says whether one of theirs is a read.
    """
    action, version = query.get("Action", ""), query.get("Version", "")
    is_aws = host.endswith(".amazonaws.com") or headers.get("authorization", "").startswith("AWS4-")
    if not (_OPERATION.fullmatch(action) and (is_aws or _DATED.fullmatch(version) or _QUERY_MARKS & query.keys())):
        return False
    return action not in _names(BY_VERSION[version]) if version in BY_VERSION else not _READING_VERB.match(action)


def is_read(
    path: str, query: Mapping[str, str], headers: Mapping[str, str], members: Mapping[str, object]
) -> bool:
    """Returns whether a POST names an operation, and is a read in every protocol that it could be taken for."""
    named: list[tuple[str | None, object]] = []  # a service's reads, and the operation
    if "x-amz-target" in headers:
        prefix, _, operation = headers["x-amz-target"].rpartition(".")
        named.append((BY_TARGET.get(prefix.rpartition(".")[2]), operation))
    if found := _CBOR_PATH.search(path):
        named.append((BY_TARGET.get(found[1].rpartition(".")[2]), found[2]))
    is_form = "x-www-form-urlencoded" in headers.get("content-type", "").lower()
    forms = (each for each in (query, members if is_form else {}) if "Action" in each)
    named += ((BY_VERSION.get(str(each.get("Version"))), each["Action"]) for each in forms)
    if named:
        return all(reads is not None and str(operation) in _names(reads) for reads, operation in named)
    signed = _SIGNING_NAME.match(headers.get("authorization", ""))
    return signed is not None and signed[1] in BY_PATH and _paths(signed[1]).fullmatch(path) is not None


@cache
def _names(reads: str) -> frozenset[str]:
    return frozenset(reads.split())


@cache
def _paths(service: str) -> re.Pattern[str]:
    paths = (re.escape(each).replace(r"\*", "[^/]+") for each in BY_PATH[service].split())
    return re.compile(f"(?:{'|'.join(paths)})/?")
