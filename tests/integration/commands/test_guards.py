"""An agent's processes give no orders and inherit no secrets. With ``--user``, they cannot reach the store."""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from sidecar import worker
from sidecar.base.util import host
from sidecar.host.agent_side.shells import interpreter
from tests.integration.commands.conftest import HERE
from tests.integration.support.users import NOBODY, needs_curl, needs_nobody

pytestmark = needs_curl
CLI = f"{shlex.quote(sys.executable)} -m sidecar.cli"
TOKEN, SECRET = "t" * 32, "s" * 32
WORKER = """
import sys
from sidecar import worker
with worker.Store(sys.argv[1]) as store, worker.claim(store, worker.dispatch(store, "k"), worker_id="w") as work:
    work.complete(1)
print("worked")
"""


@pytest.fixture
def tmp_path():
    """A directory that another user can enter."""
    with tempfile.TemporaryDirectory() as name:
        (path := Path(name).resolve()).chmod(0o755)
        yield path


def control(bench):
    return f"http://127.0.0.1:{bench.sidecar.control_port}"


def post(url, *options, body="{}"):
    return shlex.join(["curl", "-s", "-H", "Content-Type: application/json", "-d", body, *options, url])


async def outputs(bench, *scripts):
    await bench.send(*({"sh": each} for each in scripts))
    return [out + err for _, out, err in await bench.results()]


@pytest.mark.parametrize("has_token", [True, pytest.param(False, marks=pytest.mark.matrix)])
async def test_an_agent_gives_no_orders_by_any_way_and_its_worker_works(bench, has_token):
    if has_token:
        (file := bench.stage.directory / "tokens").write_text(TOKEN)
        bench.before = [f"DHP_SIDECAR_OPERATOR_TOKEN_FILE={file}", f"DHP_SIDECAR_CLUSTER_SECRET={SECRET}"]
    await bench.start(workspace=False)
    url, bearer, answer = control(bench), ("--oauth2-bearer", TOKEN), bench.temporary / "answer"
    direct = post(f"{url}/tasks", *bearer, "--noproxy", "*")
    orphan = (
        f"while kill -0 $0 2>/dev/null; do sleep 0.01; done; {direct} > {answer}.new; mv {answer}.new {answer}"
    )
    detach = "" if host.PORTABLE else "setsid"
    with worker.Store(bench.outside) as store:
        task = worker.dispatch(store, "k")

    *refused, variables, worked, released = await outputs(
        bench,
        direct,
        post(f"{url}/drain", *bearer),  # through the proxy
        post(f"{url}/drain", *bearer, "--proxytunnel"),
        post(f"{url}/v1/handoffs/{task}/approve", *bearer),
        f"sh -c {shlex.quote(f'env -i {detach} sh -c {shlex.quote(orphan)} $$ &')} >/dev/null 2>&1; "
        f"until test -e {answer}; do sleep 0.01; done; cat {answer}",
        f"{CLI} cancel {task} --store {bench.outside} --control-port {bench.sidecar.control_port}",
        "env",
        shlex.join([sys.executable, "-c", WORKER, url]),
        f"curl -s {url}/v1/health",  # as a released library, which knows no worker token
    )

    assert ["from_agent" in each for each in refused] == [True] * 6, refused
    assert not any(each in variables for each in (TOKEN, SECRET, "OPERATOR_TOKEN_FILE"))
    assert (worked, json.loads(released)["status"]) == ("worked\n", "ok")
    headers = {"Authorization": f"Bearer {TOKEN}"}
    assert (await bench.stage.web.post(f"{url}/tasks", json={}, headers=headers)).status_code == 400
    if has_token:
        given = dict(each.partition("=")[::2] for each in variables.splitlines())["DHP_WORKER_TOKEN"]
        for path, status in (("/v1/handoffs", 200), ("/console", 401), ("/production", 401)):
            response = await bench.stage.web.get(url + path, headers={"Authorization": f"Bearer {given}"})
            assert response.status_code == status


async def start_as_nobody(bench, *options, **more):
    if not NOBODY.can(HERE / "agent.py", os.R_OK):
        pytest.skip("the user nobody cannot read this checkout")
    (log := bench.stage.directory / "notes.log").touch()
    for each in (log, bench.temporary, bench.outside):
        NOBODY.give(each)
    await bench.start("--user", "nobody", *options, agent=[interpreter(NOBODY), HERE / "agent.py"], **more)


@needs_nobody
async def test_an_agent_of_another_user_is_recorded_and_recovered(bench):
    bench.files.rmdir()
    await start_as_nobody(bench)
    made = "mkdir d; date +%N | tee d/a $TMPDIR/note; ln -s d/a link"
    await bench.send(
        {"sh": "id -un; id -G; echo $HOME $USER; test -r $SSL_CERT_FILE"}, {"sh": made, "model": bench.model},
        {"sh": post(f"{bench.url}/pay")}, {"sh": "echo $SHELL", "how": "native"}, "hold",
        {"sh": "echo more >> link; cat d/a $TMPDIR/note; stat -c %U . d d/a link $TMPDIR/note | uniq"},
    )  # fmt: skip
    await bench.kill_everything()
    shutil.rmtree(bench.files)
    (bench.temporary / "note").unlink()
    await bench.restart()

    who, (_, time, _), *_, found = await bench.results()

    assert who == [0, f"nobody\n{' '.join(map(str, NOBODY.groups))}\n{NOBODY.home} nobody\n", ""]
    assert (found[1], bench.calls) == (f"{time}more\n{time}nobody\n", ["/chat/completions", "/pay"])
    assert len([*bench.stage.directory.glob("dhp-sidecar/record/start-*")]) == 1


@needs_nobody
@pytest.mark.matrix
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
async def test_the_sidecar_follows_the_agents_links_and_repository_only_with_its_rights(bench):
    (secret := bench.stage.directory / "secret").touch(0o600)
    secret.write_text(SECRET)
    bench.files = bench.outside / "files"
    await start_as_nobody(bench)
    git = "git -c user.name=a -c user.email=a@a"
    prepare = (
        f"cd {bench.outside}; git init -q; echo 1 > files/a; echo '* filter=f' > .gitattributes; git add files; "
        f"{git} commit -qm first; git config filter.f.clean 'id -un >> {bench.temporary}/ran; cat'"
    )
    await asyncio.to_thread(
        subprocess.run,
        prepare,
        shell=True,
        check=True,
        env=NOBODY.environment(os.environ),
        **NOBODY.process_options,
    )
    commit = f"ln -s {secret} link; echo 2 > a; git add a; {git} commit -qm second"
    await bench.send({"model": bench.model}, {"sh": commit, "how": "with_descriptor"}, "hold")
    bench.kill_agent()
    await bench.allow_repeat()  # a command with a further descriptor is not recorded

    await bench.results()

    assert {*(bench.temporary / "ran").read_text().split()} == {"nobody"}
    assert {each.lstat().st_uid for each in bench.outside.rglob("*")} == {NOBODY.uid}
    assert [each.readlink() for each in bench.stage.directory.glob("dhp-sidecar/**/displaced/*/link")] == [secret]
    assert (secret.read_text(), secret.stat().st_uid) == (SECRET, 0)
