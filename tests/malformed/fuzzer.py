"""A coverage-guided fuzzer for the parsers in ``bridge/``. It needs ``atheris``, installed separately.

    python -m tests.malformed.fuzzer [DIRECTORY] -max_total_time=600

The directory keeps the corpus between runs.
"""

from __future__ import annotations

import sys

import atheris

with atheris.instrument_imports(include=["bridge"]):
    from tests.malformed.parsers import one

if __name__ == "__main__":
    atheris.Setup(sys.argv, one)
    atheris.Fuzz()
