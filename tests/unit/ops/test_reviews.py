"""The options that a review's advice names."""

import json
import re
from dataclasses import replace
from unittest.mock import AsyncMock

from bridge.advice import CASES, advice
from sidecar.base.config import OPTIONS, load
from sidecar.base.config.options import env_name
from sidecar.ops.reviews import (
    advice_lines,
    command_arguments,
    control_options,
    note_control_options,
    send_arguments,
)

ENV = {"HOME": "/home/ann"}


def test_the_advice_names_only_options_that_exist():
    named = {*re.findall(r"DHP_SIDECAR_\w+|--\w[\w-]*\w(?![\w*-])", repr(CASES))}
    assert named <= {each for row in OPTIONS for each in (row.flag, env_name(row.name))}


def test_a_command_reaches_the_noted_sidecar_unless_another_is_named_and_has_no_password():
    noted = json.dumps(control_options(load({"control_port": "9001", "operator_token_file": "/t"}, ENV)))

    def arguments(flags):
        return " ".join(command_arguments(load(flags, ENV), flags, noted))

    assert arguments({}) == "--control-port 9001 --operator-token-file /t"
    flags = {"store.url": "postgresql://ann:pw@db/x", "control_port": "9002"}
    assert arguments(flags) == "--store postgresql://ann@db/x --control-port 9002"


async def test_a_reply_reaches_the_noted_host_with_its_tls():
    async def arguments(config):
        await note_control_options(store := AsyncMock(), config)
        return " ".join(send_arguments(store.put_value.call_args.args[1]))

    plain = load({}, ENV)
    assert await arguments(plain) == ""
    assert await arguments(replace(plain, host="127.0.0.2", port=9)) == "--host 127.0.0.2 --port 9"
    tls = replace(plain.tls, cert_file="/c", key_file="/k", ca_file="/ca")
    secure = replace(plain, tls=tls, public_url="https://a:9")
    assert await arguments(secure) == "--url https://a:9 --tls-ca-file /ca"
    everywhere = replace(secure, host="::", port=9, public_url="")
    assert "https://[::1]:9" in await arguments(everywhere)


def test_every_answer_precedes_the_advice_for_next_time():
    *_, no, _, _, last = advice_lines(advice("T", {"reason": "no_progress"}))
    assert (no.split(",")[0], last.split(":")[0]) == ("  No", "  Next time")
