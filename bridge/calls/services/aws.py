"""Recognizes AWS's reads, which most of its protocols send by POST. The host may be any, such as an emulator's."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from bridge.calls.services.data_files import data_file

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
    reads = _reads("by_version", version)
    return not _READING_VERB.match(action) if reads is None else action not in _names(reads)


def is_read(
    path: str, query: Mapping[str, str], headers: Mapping[str, str], members: Mapping[str, object]
) -> bool:
    """Returns whether a POST names an operation, and is a read in every protocol that it could be taken for."""
    named: list[tuple[str | None, object]] = []  # a service's reads, and the operation
    if "x-amz-target" in headers:
        prefix, _, operation = headers["x-amz-target"].rpartition(".")
        named.append((_reads("by_target", prefix.rpartition(".")[2]), operation))
    if found := _CBOR_PATH.search(path):
        named.append((_reads("by_target", found[1].rpartition(".")[2]), found[2]))
    is_form = "x-www-form-urlencoded" in headers.get("content-type", "").lower()
    forms = (each for each in (query, members if is_form else {}) if "Action" in each)
    named += ((_reads("by_version", str(each.get("Version"))), each["Action"]) for each in forms)
    if named:
        return all(reads is not None and str(operation) in _names(reads) for reads, operation in named)
    signed = _SIGNING_NAME.match(headers.get("authorization", ""))
    paths = None if signed is None else _reads("by_path", signed[1])
    return paths is not None and _pattern(paths).fullmatch(path) is not None


def _reads(table: str, service: str) -> str | None:
    """Returns a service's reads, separated by spaces, or None if the service is unknown."""
    services: Mapping[str, str] = data_file("aws_reads.toml")[table]
    return services.get(service)


@cache
def _names(reads: str) -> frozenset[str]:
    return frozenset(reads.split())


@cache
def _pattern(paths: str) -> re.Pattern[str]:
    patterns = (re.escape(path).replace(r"\*", "[^/]+") for path in paths.split())
    return re.compile(f"(?:{'|'.join(patterns)})/?")
