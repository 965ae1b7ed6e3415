"""The example that destroys a host at page 20 of 60 ends on the other host."""

import subprocess
import sys

import pytest

from tests.integration.support.processes import ROOT


@pytest.mark.matrix
def test_host_b_resumes_at_page_20_and_ends_with_60_rows(tmp_path):
    command = [sys.executable, "-m", "examples.two_hosts", "--csv", tmp_path / "pages.csv"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    for expected in ("host-A starts at page 0", "host-B starts at page 20", "with 60 rows", "61 fetches"):
        assert expected in done.stdout
    assert len((tmp_path / "pages.csv").read_text().splitlines()) == 61
