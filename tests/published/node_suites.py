"""The test suites that Node libraries ship in their packages, and the files of them that are run.

The files call only servers that they start on free ports. Of Fastify's 200, these cover what the hook patches.
"""

import re
from pathlib import Path

from tests.frameworks.environments import node_modules

PINS = Path(__file__).parent / "pins" / "node_suites"
SUITES = {
    "fastify": [
        f"test/{name}.test.js"
        for name in (
            "als", "async_hooks", "async-await", "client-timeout", "close-pipelining", "custom-parser.0", "hooks",
            "http2/plain", "https/https", "max-requests-per-socket", "request-error", "stream.1", "stream.4",
        )
    ],
    "pino": [
        f"test/{name}.test.js"
        for name in (
            "basic", "error", "exit", "http", "levels", "multistream", "redact", "stdout-protection", "syncfalse",
            "timestamp", "timestamp-nano", "transport/pipeline",
        )
    ],
    "qs": ["test/parse.js", "test/stringify.js", "test/utils.js"],
}  # fmt: skip


def command_of(name, node="node"):
    """Returns the command that runs a suite, and its directory. Node's runner has a process for each file."""
    runner = ["../tape/bin/tape"] if name == "qs" else ["--test", "--test-concurrency=1", "--test-reporter=tap"]
    return [node, *runner, *SUITES[name]], node_modules(PINS) / name


def results_of(outcome):
    """Returns a run's status and its whole output, without the durations and the ids of processes."""
    varying = re.compile(r"duration_ms:? [\d.e-]+|\(node:\d+\)|127\.0\.0\.1:\d+")
    return outcome.status, varying.sub("", outcome.stdout).splitlines(), varying.sub("", outcome.stderr)
