"""Compares real kills with ``test --kill`` in an image, on an export of a conversation's second task.

The commands are read from docs/testing.md. The image is the base image with this machine's ``/usr`` and the
agent's packages mounted read-only, and with the files that the agent had before its first task. As under Docker's
default profile, it may make no namespace.

Each agent or program has a directory, best outside ``/tmp``, which the container replaces:

    real.json       the number of real kills, their ``faults``, and the ``recording`` of a run without a kill
    image/          the agent's files
    task.jsonl      the export
    SOURCE.json     the outcome of the test with one state of the sidecar's source

What is there is not measured again, so after a change to the sidecar only the tests run.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from pathlib import Path

from tests.container import engine as engines
from tests.container.test_proof import NO_NAMESPACES, recipe
from tests.overlay import ROOT
from tests.published.harness import Recording

SHARED = ("/usr", sys.base_prefix, sys.prefix, ROOT / "tests" / "published" / "programs")
KILLS = 2
"""A test's sample begins with the second task's last step, and with a pause or a child process of that task."""
TIMEOUT_S = 180
AGREES = "agrees"
OUTCOMES = {0: "passes", 1: "fails", 2: "refuses"}
_ADVICE = re.compile(r"again and again, give (--.*)")


def is_new(directory):
    """Returns whether a directory lacks its real kills. It is then made empty."""
    if (directory / "real.json").exists():
        return False
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return True


def save(directory, real):
    (directory / "real.json").write_text(json.dumps(real))


def source_digest():
    files = (path for name in ("bridge", "sidecar") for path in sorted((ROOT / name).rglob("*")))
    contents = (each.read_bytes() for each in files if each.is_file() and "__pycache__" not in each.parts)
    return sha256(b"".join(contents)).hexdigest()[:12]


@contextmanager
def sidecar_volume(name):
    """Yields the engine, with today's sidecar in a volume."""
    engine = engines.find()
    engine.build_image(name, ROOT, "--target", "sidecar", "--build-arg", f"BASE={engine.base()}")
    fill, _ = recipe({"dhp-test": name, "python dhp-sidecar": f"python {name}"})
    try:
        engines.run_command(engine.cli, "run", "--network=none", *fill, timeout_s=engines.BUILD_S)
        compiling = ["sh", "-c", "python -m compileall -q /dhp/runtime-*/lib"]  # this only saves time
        mounted = ["--rm", "--network=none", f"--volume={name}:/dhp", engine.base()]
        engines.run_command(engine.cli, "run", *mounted, *compiling, timeout_s=engines.BUILD_S)
        yield engine
    finally:
        engines.run_command(engine.cli, "volume", "rm", "--force", name)
        engines.run_command(engine.cli, "rmi", "--no-prune", name)


def export(recording, file):
    [words] = re.findall(r"exec -T sidecar dhp-sidecar (export .*) >", (ROOT / "docs" / "testing.md").read_text())
    options = ["--store", recording.store, *["--secret-key-file", recording.key] * bool(recording.key)]
    command = [sys.executable, "-m", "sidecar.cli", *words.replace("0f3a", recording.task).split(), *options]
    file.write_text(engines.run_command(*command, timeout_s=TIMEOUT_S))


def run_test(engine, volume, directory, recording, options):
    """Runs the manual's last line."""
    _, words = recipe({
        "dhp-test": volume, "$PWD": str(directory), "my-agent": engine.base(),
        "--kill": shlex.join(["--kill", *options]), "python agent.py": shlex.join(recording.command),
    })  # fmt: skip
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        files = shutil.copytree(directory / "image", Path(scratch, "image"), symlinks=True)
        root = Path(recording.root or Path(recording.cwd).parent)
        for place in filter(None, map(recording.env.get, ("HOME", "TMPDIR"))):
            (files / Path(place).relative_to(root)).mkdir(exist_ok=True)
        (profile := Path(scratch, "seccomp.json")).write_text(json.dumps(NO_NAMESPACES))
        command = [
            engine.cli, "run", f"--security-opt=seccomp={profile}", f"--workdir={recording.cwd}",
            f"--volume={files}:{root}", *(f"--volume={each}:{each}:ro" for each in SHARED),
            *(f"--env={name}={value}" for name, value in recording.env.items()), *words,
        ]  # fmt: skip
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def tested(engine, volume, directory, real):
    """Returns the outcome of a test. Like a user, it adds the option that a refusal names."""
    recording = Recording(**real["recording"])
    export(recording, directory / "task.jsonl")
    options = [*recording.options, "--timeout", str(TIMEOUT_S), "--kills", str(KILLS)]
    while (done := run_test(engine, volume, directory, recording, options)).returncode == 2:
        advice = shlex.split(found[1]) if (found := _ADVICE.search(done.stdout)) else []
        advice += ["--allow", "/"] * ("the test has denied a write" in done.stdout)  # as the manual says
        if {*advice} <= {*options}:
            break
        options += advice
    kills = len(re.findall(r"^kill \d+ of", done.stdout, re.MULTILINE))
    return {"status": done.returncode, "kills": kills, "options": options, "output": done.stdout}


def has_cost(real):
    return bool(real["faults"] or real.get("forgotten"))


def agreement(real, test):
    if test["status"] not in (0, 1):
        return "not tested"
    if has_cost(real) == bool(test["status"]):
        return AGREES
    return "false alarm" if test["status"] else "false pass"


def compare(directories):
    """Prints a row for each directory, and returns the agreements by its name."""
    found, source, engine = {}, source_digest(), None
    volume = f"dhp-in-image-{source}"
    sys.stdout.write(f"| | real kills | their cost | tested kills | `test --kill` | |\n{'|---' * 6}|\n")
    with ExitStack() as stack:
        for directory in directories:
            real, result = json.loads((directory / "real.json").read_text()), directory / f"{source}.json"
            if not result.exists():
                engine = engine or stack.enter_context(sidecar_volume(volume))
                result.write_text(json.dumps(tested(engine, volume, directory, real)))
            test = json.loads(result.read_text())
            found[directory.name] = agreement(real, test)
            cost = "; ".join(each[:60] for each in real["faults"]) or ("forgotten" if has_cost(real) else "none")
            outcome = OUTCOMES.get(test["status"], f"exits with {test['status']}")
            cells = (directory.name, real["kills"], cost, test["kills"], outcome, found[directory.name])
            sys.stdout.write(f"| {' | '.join(map(str, cells))} |\n")
            sys.stdout.flush()
    sys.stdout.write(f"\n{dict(Counter(found.values()))}; the outputs are in {source}.json of each directory\n")
    return found
