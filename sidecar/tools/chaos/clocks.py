"""Wall-clock jumps for a running sidecar, through a preloaded libfaketime that reads its offset from a file.

CLOCK_MONOTONIC and CLOCK_BOOTTIME never jump on a real host and are left alone. A suspended host is simulated by
stopping its processes instead.
"""

from __future__ import annotations

import importlib.util
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from sidecar.base.util.host import CLOCK_BOOTTIME

LIBRARY = "libfaketime.so.1"
AS_A_TRY_S = 7200
CHECK_EVERY_S = 1
"""How often a process rereads its clock offset."""


def library() -> str:
    """Returns the path of a working libfaketime, from its Python package or the system; "" if there is none."""
    found = importlib.util.find_spec("libfaketime")
    places = [
        Path(each) / "vendor" / "libfaketime" / "src"
        for each in (found and found.submodule_search_locations) or ()
    ]
    places += Path("/usr").glob("lib*/*/faketime")
    places += Path("/usr").glob("lib*/faketime")
    return next(
        (str(each / LIBRARY) for each in places if (each / LIBRARY).exists() and _works(each / LIBRARY)), ""
    )


def variables(library: str, directory: Path, names: Sequence[str]) -> dict[str, dict[str, str]]:
    """Returns the libfaketime environment for each named process, and sets its offset to zero."""
    for name in names:
        move(directory, name, 0.0)
    return {
        name: {
            "LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": str(_file(directory, name)),
            "FAKETIME_CACHE_DURATION": str(CHECK_EVERY_S), "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "NO_FAKE_STAT": "1",
            # Its workaround for old libcs makes every wait for the GIL return at once, which triples the load.
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }
        for name in names
    }  # fmt: skip


def move(directory: Path, name: str, by_s: float) -> None:
    """Sets a host's clock offset, in seconds."""
    file = _file(directory, name)
    new = file.with_suffix(".new")
    new.write_text(f"{by_s:+.0f}\n", "ascii")
    new.replace(file)


def _file(directory: Path, name: str) -> Path:
    return directory / f"{name}.clock"


def _works(library: Path) -> bool:
    """Returns whether libfaketime loads on this machine and shifts only the wall clock."""
    code = f"import time; print(time.time(), time.monotonic(), time.clock_gettime({CLOCK_BOOTTIME}))"
    variables = {"LD_PRELOAD": str(library), "FAKETIME": f"+{AS_A_TRY_S}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    began = [time.time() + AS_A_TRY_S, time.monotonic(), time.clock_gettime(CLOCK_BOOTTIME)]
    done = subprocess.run([sys.executable, "-c", code], env=variables, capture_output=True, check=False, text=True)
    readings = [float(each) for each in done.stdout.split()]
    return len(readings) == len(began) and all(
        abs(a - b) < AS_A_TRY_S / 2 for a, b in zip(readings, began, strict=True)
    )
