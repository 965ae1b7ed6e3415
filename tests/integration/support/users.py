"""The second user of tests that need one."""

import shutil

import pytest

from sidecar.base.errors import ConfigError
from sidecar.base.util.users import SIDECAR, find_user

try:
    NOBODY = find_user("nobody")
except ConfigError:
    NOBODY = SIDECAR

needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
needs_nobody = pytest.mark.skipif(not NOBODY.is_other, reason="only root can run programs as the user nobody")
