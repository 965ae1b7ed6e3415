"""The options that a review's advice names."""

import json
import re

from bridge.advice import CASES
from sidecar.config import OPTIONS, load
from sidecar.config.options import env_name
from sidecar.ops.reviews import command_arguments, control_options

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
