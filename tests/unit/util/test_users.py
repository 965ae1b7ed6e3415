"""Work with another user's access to files."""

import sys

import pytest

from tests.integration.support.users import NOBODY, needs_nobody


@needs_nobody
def test_a_late_import_works_from_a_directory_that_the_user_cannot_read(tmp_path, monkeypatch):
    tmp_path.chmod(0o700)
    (source := tmp_path / "imported_late.py").write_text("VALUE = 1\n")
    monkeypatch.syspath_prepend(tmp_path)
    with NOBODY.acting():
        import imported_late

        with pytest.raises(PermissionError):
            source.read_text()
    del sys.modules["imported_late"]
    assert imported_late.VALUE == 1
