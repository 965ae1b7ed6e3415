"""Push configurations are copied, checked for invalid header values and shown without secrets."""

from __future__ import annotations

from bridge.a2a.protocol.push_config import (
    answer,
    split_push_config,
)

URL = "https://hooks.example/x"
SECRET = {"scheme": "Bearer", "credentials": "c"}


def test_responses_omit_the_secrets() -> None:
    config = {"url": URL, "token": "t", "authentication": SECRET}
    named = {"url": URL, "id": "i", "taskId": "task"}
    assert answer(config, "i", "task") == named | {"authentication": {"scheme": "Bearer"}}
    assert answer({"url": URL}, "i", "task") == named


def test_no_receiver_stays_in_a_configuration() -> None:
    assert split_push_config({"taskPushNotificationConfig": {"url": URL}, "newer": 1}) == (
        {"url": URL},
        {"newer": 1},
    )
    assert split_push_config({"pushNotificationConfig": {"url": URL}, "newer": 1}) == (None, {"newer": 1})
