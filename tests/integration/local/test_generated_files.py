"""A file that a library stamps with the time is the same in a re-run, so its upload is replayed."""

import shutil
from pathlib import Path

import pytest

from tests.integration.support.origin import Handler, origin

PYTHON = """
    import gzip, io, shutil, tarfile, tempfile, zipfile
    time.sleep(2.1 * IS_RESTARTED)  # a ZIP has steps of two seconds
    out, folder = io.BytesIO(), Path(tempfile.mkdtemp(dir=DIRECTORY))
    (files := folder / "files").mkdir()
    (files / "a.txt").write_text("a")
    def upload(data):
        urllib.request.urlopen("ADDRESS", data).read()
"""
PYTHON_FILES = {
    "zip": "with zipfile.ZipFile(out, 'w') as z: z.writestr('a', 'a')\nupload(out.getvalue())",
    "gzip": "upload(gzip.compress(b'a'))",
    "tar": "with tarfile.open(fileobj=out, mode='w:gz') as t: t.add(files, 'files')\nupload(out.getvalue())",
    "temporary": """
        with tempfile.NamedTemporaryFile(suffix=".tar.gz") as file:
            with tarfile.open(file.name, "w:gz") as t: t.add(files, "files")
            upload(file.read())
    """,
    "zip-on-disk": "upload(Path(shutil.make_archive(folder / 'all', 'zip', files)).read_bytes())",
    "tar-on-disk": "upload(Path(shutil.make_archive(folder / 'all', 'gztar', files)).read_bytes())",
}
PYTHON_CHANGED = "upload(gzip.compress(b'%d' % IS_RESTARTED))"
NODE = """
    const file = `${fs.mkdtempSync(`${DIRECTORY}/files`)}/a.txt`;
    fs.writeFileSync(file, 'a');
    const archiver = require(`${DIRECTORY}/node_modules/archiver`);
    const upload = async (body) => (await fetch('ADDRESS', { method: 'POST', body })).text();
"""
ARCHIVER = """
const fs = require('node:fs');
const packed = (...parts) => require('node:zlib').gzipSync(parts.map(Number).join());
exports.text = (text) => packed(text, new Date(), Math.random());
exports.fileSync = (file) => packed(fs.statSync(file).mtime);
exports.file = (file) => new Promise((done) => fs.lstat(file, (_, stats) => done(packed(stats.mtime))));
"""
NODE_FILES = {
    "text": "await upload(archiver.text(1));",
    "file": "await upload(await archiver.file(file));",
    "file-sync": "await upload(archiver.fileSync(file));",
}
NODE_CHANGED = "await upload(archiver.text(IS_RESTARTED));"


class Store(Handler):
    def answer(self):
        self.respond(b"{}")


async def check_uploads(local, prelude, files, changed, hold):
    """Kills the agent after each task's upload. Only the one whose content has changed needs a review."""
    with origin(Store) as store:
        *tasks, other = [
            local.send(prelude.replace("ADDRESS", f"{store.url}/{name}"), code, hold)
            for name, code in (files | {"changed": changed}).items()
        ]
        await local.kill_agent(*tasks, other)
        assert [await local.result(each) for each in tasks] == ["None"] * len(tasks)
        await local.review(other)
    assert sorted(path[1:] for _, path, *_ in store.seen) == sorted([*files, "changed"])


async def test_the_archives_of_the_standard_library_are_uploaded_once(local):
    await local.start()
    await check_uploads(local, PYTHON, PYTHON_FILES, PYTHON_CHANGED, "hold()")


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
async def test_the_files_of_a_node_library_are_uploaded_once(local, tmp_path):
    (package := tmp_path / "node_modules/archiver").mkdir(parents=True)
    (package / "index.js").write_text(ARCHIVER)
    await local.start(["node", Path(__file__).with_name("agent.cjs")])
    await check_uploads(local, NODE, NODE_FILES, NODE_CHANGED, "await hold();")
