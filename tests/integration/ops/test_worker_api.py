"""The worker API of real sidecars: the manual's examples, TLS and tokens, and a sidecar's death."""

from __future__ import annotations

import re
import shutil
import subprocess

import httpx
import pytest

from sidecar.base.errors import StoreError
from sidecar.worker import BadInput, Store, claim, dispatch, last_checkpoint, status
from tests.contract.worker.support.remote import answering, sidecars
from tests.integration.support.processes import ROOT
from tests.integration.support.tls import Certificates

TOKEN = "an-operator-token-of-sufficient-length"


def example(language, url):
    page = (ROOT / "docs/reference/worker-api.md").read_text()
    return re.search(rf"```{language}\n(.*?)```", page, re.DOTALL)[1].replace("http://127.0.0.1:8472", url)


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_manual_on_postgres_where_a_worker_outlives_its_sidecar(tmp_path, postgres_url):
    with sidecars("postgres", tmp_path, postgres_url) as (a, b):
        exec(example("python", a.control) + "store.close()", {})
        done = subprocess.run(["sh", "-ec", example("sh", a.control)], capture_output=True, text=True, check=True)
        assert re.search(r'"status":"completed".*"spend_usd":0.25.*"result":{"counted":2}', done.stdout)
        with Store(f"{a.control},{b.control}") as store, claim(store, dispatch(store, "do"), "w") as work:
            work.checkpoint(1)
            a.kill()
            work.complete(2)
        with Store(postgres_url) as direct:
            found = status(direct, dispatch(direct, "do"))
        assert (found["handoff"], found["result"], found["attempts"]) == (work.handoff, 2, 1)


def test_over_tls_with_a_token_and_across_a_restart(tmp_path, monkeypatch):
    certificates, tokens = Certificates(tmp_path / "certs"), tmp_path / "tokens"
    tokens.write_bytes(f"\ufeff# operators\r\n{TOKEN}\r\n".encode())
    with sidecars("one", tmp_path, operator_token_file=tokens, **certificates.options) as (host,):
        with pytest.raises(StoreError, match="ca_file"):
            Store(host.control, token=TOKEN)
        for token in (None, "another token, just as long"):
            with pytest.raises(StoreError, match="401"):
                Store(host.control, token=token, ca_file=certificates.ca)
        headers = {"authorization": f"Bearer {TOKEN}", "origin": host.control}
        page = httpx.get(f"{host.control}/v1/handoffs", headers=headers, verify=certificates.context())
        assert page.json()["code"] == "from_browser"
        monkeypatch.setenv("DHP_SIDECAR_OPERATOR_TOKEN_FILE", str(tokens))
        monkeypatch.setenv("DHP_SIDECAR_TLS_CA_FILE", str(certificates.ca))
        with Store(host.control) as store, claim(store, dispatch(store, "do"), "w") as work:
            large = "x" * (2 << 20)
            work.checkpoint(large)
            with pytest.raises(BadInput):
                work.checkpoint(large * 8)
            host.kill()
            host.start()
            answering(host)
            assert last_checkpoint(store, work.handoff) == large
            work.complete(1)
            assert status(store, work.handoff)["attempts"] == 1
