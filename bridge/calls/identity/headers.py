"""The request headers that do not tell two calls apart. Every header that is not listed here counts."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

IDEMPOTENCY_KEYS: Final = (
    "idempotency-key", "x-idempotency-key", "x-shopify-idempotency-key", "paypal-request-id",
    "i-twilio-idempotency-token",
)  # fmt: skip
REQUEST_IDS: Final = (
    "x-request-id", "request-id", "x-client-request-id", "client-request-id", "x-ms-client-request-id",
    "x-correlation-id", "correlation-id", "x-ms-correlation-request-id", "x-amzn-requestid",
    "amz-sdk-invocation-id", "x-goog-request-id", "x-trace-id", "x-litellm-call-id",
)  # fmt: skip
"""Ids that a client makes for each request. A server may echo them."""

SESSION_HEADER: Final = "mcp-session-id"

_VARYING = re.compile(
    "|".join((
        *IDEMPOTENCY_KEYS,
        *REQUEST_IDS,
        # Tracing.
        "traceparent|tracestate|baggage|b3|x-b3-.+|x-amzn-trace-id|x-cloud-trace-context|sentry-trace|x-datadog-.+",
        "uber-trace-id|newrelic|grpc-trace-bin|langsmith-trace|request-context|sw8(-.+)?|elastic-apm-traceparent",
        # The client's version and its retries.
        "(.+-)?user-agent|x-stainless-.+|x-goog-api-client|x-stripe-client-telemetry|amz-sdk-request",
        "(x-)?retry-(count|attempt|number)|(x-)?attempt(-count|-number)?|x-envoy-attempt-count|x-server-timeout",
        # The time of sending, and signatures. The credential that signs is compared apart.
        "date|x-(amz|ms|goog)-date|(x-)?(request-)?timestamp|(x-)?nonce|(.+-)?signature(-input|-256)?|dpop",
        "x-amz-security-token",
        # Values that follow from the body or its encoding.
        "content-(length|encoding|md5|digest)|digest|x-amz-content-sha256|x-amz-checksum-(crc|sha).+",
        "accept-encoding",
        SESSION_HEADER,
        "dhp-.+",
    ))
)  # fmt: skip
# Headers with which a host chooses the account that pays for its own model key.
_MODEL_ACCOUNT: Final = frozenset({"openai-organization", "openai-project", "x-goog-user-project"})
_RETRY = re.compile(r"(?:\A|attempt=(?!1\b))[1-9]")


def is_significant(name: str, *, of_model: bool) -> bool:
    """Whether a header, by its lower-case name, is part of a call's identity."""
    return _VARYING.fullmatch(name) is None and not (of_model and name in _MODEL_ACCOUNT)


def is_retry(headers: Mapping[str, str]) -> bool:
    """Whether the client says that it has tried this request before, as those of OpenAI, Anthropic and AWS do."""
    return any(_RETRY.search(headers.get(name, "")) for name in ("x-stainless-retry-count", "amz-sdk-request"))


def own_key(headers: Mapping[str, str]) -> tuple[str, str]:
    """Returns the header for a request's idempotency key, and the key that the agent sent or ""."""
    name = next((each for each in IDEMPOTENCY_KEYS if headers.get(each)), IDEMPOTENCY_KEYS[0])
    return name, headers.get(name, "")
