"""Builds ``sidecar/hook/jvm/recording.jar``, which is committed so that installing the sidecar needs no JDK.

``python -m tests.architecture.jvm_jar`` builds it with JDK 17. It holds its sources, so a test can compare them.
"""

from __future__ import annotations

import subprocess
import tempfile
import zipfile
from pathlib import Path

from sidecar.hook import JAR

SOURCES = sorted(JAR.parent.glob("*.java"))
MANIFEST = b"Manifest-Version: 1.0\nPremain-Class: dhp.sidecar.Recording\n"


def members(javac: Path) -> dict[str, bytes]:
    """Compiles the sources, and returns the jar's files by name."""
    with tempfile.TemporaryDirectory() as out:
        subprocess.run(
            [javac, "--release", "8", "-Xlint:all,-options", "-Werror", "-d", out, *SOURCES], check=True
        )
        classes = {str(each.relative_to(out)): each.read_bytes() for each in sorted(Path(out).rglob("*.class"))}
    return {"META-INF/MANIFEST.MF": MANIFEST, **classes, **sources()}


def sources() -> dict[str, bytes]:
    return {f"dhp/sidecar/{each.name}": each.read_bytes() for each in SOURCES}


def committed() -> dict[str, bytes]:
    with zipfile.ZipFile(JAR) as jar:
        return {name: jar.read(name) for name in jar.namelist()}


if __name__ == "__main__":
    from tests.runtimes import jdk

    built = members(jdk(17) / "javac")
    with zipfile.ZipFile(JAR, "w") as written:
        for name, content in built.items():
            written.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED)
