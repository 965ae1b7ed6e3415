"""Programs that take the proxy, but not its password or its CA, work as they do alone."""

import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from sidecar.base.net.certs import write_files
from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import NODE, PYTHON
from tests.integration.commands.test_unrecorded import addresses
from tests.integration.proxy.test_every_host import CompanyProxy
from tests.integration.proxy.test_jvm import proxy_for
from tests.integration.support.browser import CHROMIUM, FLAGS
from tests.integration.support.origin import Handler, origin
from tests.integration.support.puppet import command
from tests.matrix import matrix

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="these programs have other settings elsewhere")
needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not on PATH")
PAGE = f"{'a' * 40}\trefs/heads/main\n"


class Site(Handler):
    """Serves a page that git takes for a repository."""

    def answer(self):
        self.respond(
            b"ref: refs/heads/main\n" if "HEAD" in self.path else PAGE.encode(), content_type="text/plain"
        )


class OnlyShop(CompanyProxy):
    """Keeps a browser's own requests on this machine."""

    def do_CONNECT(self):
        return super().do_CONNECT() if self.path.startswith("shop.test:") else self.respond(b"", 403)


@pytest.fixture
def company(tmp_path):
    write_files(files := tmp_path / "company", ["localhost,shop.test"], ["client"])
    with ExitStack() as stack:
        site, mutual = (stack.enter_context(origin(Site, files, mutual=each)) for each in (False, True))
        first, second = (stack.enter_context(origin(OnlyShop)) for _ in range(2))
        yield SimpleNamespace(
            files=files, ca=files / "ca.pem", site=site, mutual=mutual, proxy=first, other_proxy=second,
            shop=f"shop.test:{site.server_port}",
            # The test's own directory is too long for Chromium's socket.
            variables=[f"HTTPS_PROXY={first.url}", f"HTTP_PROXY={first.url}", "TMPDIR=/tmp"],
        )  # fmt: skip


def shell(script, env, directory):
    done = subprocess.run(script, shell=True, env=env, cwd=directory, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout


# --- git ------------------------------------------------------------------------------------------------------

IDENTITY = "-c http.sslCert=company/client.pem -c http.sslKey=company/client.key"
WRITE_PIN = "openssl x509 -in company/localhost.pem -pubkey -noout > pin"
GIT = {
    "option": ("git -c http.sslCAInfo=$CA ls-remote $URL", True),
    "repository": ("git config http.sslCAInfo company/ca.pem; git ls-remote $URL", True),
    "one URL": ("git config --global http.$URL.sslCAInfo '~/company/ca.pem'; git ls-remote $URL", True),
    "variable": ("GIT_SSL_CAINFO=$CA git ls-remote $URL", True),
    "directory": ("mkdir -p d; cp $CA d; openssl rehash d; git -c http.sslCAPath=d ls-remote $URL", True),
    "unverified": ("git -c http.sslVerify=false ls-remote $URL", False),
    "own proxy": ("git -c http.sslCAInfo=$CA -c http.proxy=$PROXY ls-remote $SHOP", False),
    "certificate": (f"git -c http.sslCAInfo=$CA {IDENTITY} ls-remote $MUTUAL", False),
    "pin": (f"{WRITE_PIN}; git -c http.sslCAInfo=$CA -c http.pinnedPubkey=pin ls-remote $URL", False),
    "another URL": ("! git -c http.$SHOP.sslCAInfo=$CA ls-remote $URL", False),
}  # fmt: skip


@pytest.mark.parametrize("case", GIT)
def test_git_keeps_its_own_cas(company, tmp_path, case):
    script, is_recorded = GIT[case]
    env = {
        "HOME": str(tmp_path), "CA": str(company.ca), "URL": f"{company.site.url}/a.git",
        "MUTUAL": company.mutual.url, "PROXY": company.proxy.url, "SHOP": f"https://{company.shop}",
    }  # fmt: skip
    with proxy_for(env) as proxy:
        alone = shell(f"git init -q; {script}", env | {"PATH": proxy.env["PATH"]}, tmp_path)
        assert shell(script, proxy.env, tmp_path) == alone
    assert (alone[0], bool(proxy.notes.calls)) == (0, is_recorded)


# --- no password ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "script", ["curl -s --proxy-anyauth $URL", 'pwsh -NoProfile -c "Invoke-RestMethod $URL"'], ids=["curl", ".NET"]
)
def test_a_program_that_waits_for_the_challenge_stays_recorded(company, tmp_path, script):
    if not shutil.which(script.split()[0]):
        pytest.skip("that program is not on PATH")
    env = {"SSL_CERT_FILE": str(company.ca), "URL": f"https://{company.shop}", "HTTPS_PROXY": company.proxy.url}
    env |= {"POWERSHELL_TELEMETRY_OPTOUT": "1", "POWERSHELL_UPDATECHECK": "Off", "HOME": str(tmp_path)}
    with proxy_for(env) as proxy:
        assert PAGE in shell(script, proxy.env, tmp_path)[1]
    assert len(proxy.notes.calls) == 1


def test_only_the_agents_process_passes_without_the_password_and_it_gets_nothing_else(company, tmp_path):
    with proxy_for({}) as proxy:

        def status(url):
            script = f"curl -s -o /dev/null -w '%{{http_connect}} %{{http_code}}' --cacert {company.ca}"
            return shell(f"{script} -x {proxy.url} {url}", proxy.env, tmp_path)[1]

        assert (status(company.site.url), status(company.proxy.url)) == ("200 200", "000 200")
        assert (status(f"{proxy.url}/.dhp/ids"), proxy.notes.calls) == ("000 403", [])
        proxy.server.side.tree = SimpleNamespace(members=tuple)
        assert (status(company.site.url), status(company.proxy.url)) == ("407 000", "000 407")


def browse(company, directory):
    own = ["--headless", "--no-sandbox", "--ignore-certificate-errors", f"--user-data-dir={directory}/profile"]
    return [CHROMIUM, *FLAGS, *own, "--dump-dom", f"https://{company.shop}/page"]


@needs_chromium
@pytest.mark.parametrize("language", matrix(["python", "node"], ci=["python"]))
async def test_chromium_opens_a_page_through_the_proxy_that_the_agent_has_chosen(bench, company, language):
    changed = company.other_proxy.url  # as a .env file sets it
    agent = {
        "python": [
            sys.executable,
            "-c",
            f"import os; os.environ['HTTPS_PROXY'] = '{changed}'\n{PYTHON[1].read_text()}",
        ],
        "node": ["node", "--import", f"data:text/javascript,process.env.HTTPS_PROXY = '{changed}'", NODE[1]],
    }[language]
    bench.before, step = company.variables, {"sh": " ".join(browse(company, bench.temporary))}
    step["how"] = "run" if language == "python" else "exec"
    [alone] = bench.alone([step], agent)
    company.other_proxy.seen.clear()
    await bench.start(agent=agent, workspace=False)

    await bench.send(step)

    assert PAGE in alone[1]
    assert (await bench.results())[0][:2] == alone[:2]
    used = [company.shop in [each[1] for each in proxy.seen] for proxy in (company.proxy, company.other_proxy)]
    assert used == [False, True]
    assert bench.sidecar.logged(f"calls to {company.shop} are not protected")


BROWSING = """
from concurrent.futures import ThreadPoolExecutor
from playwright.sync_api import Error, sync_playwright

def launch():
    browser = sync_playwright().start().chromium.launch(executable_path=%r, args=%r)
    return browser.new_page(ignore_https_errors=True)

def visit(url, _cwd):
    try:
        return THREAD.submit(lambda: TAB.goto(url).text()).result()
    except Error:
        return "failed"

THREAD = ThreadPoolExecutor(1)
TAB = THREAD.submit(launch).result()
"""


@pytest.fixture
def browsing(bench, company):
    """The command of an agent that keeps one browser, with its connections, for all tasks."""
    bench.before, file = company.variables, bench.stage.directory / "browsing.py"
    file.write_text(BROWSING % (CHROMIUM, FLAGS) + PYTHON[1].read_text())
    return [sys.executable, file]


def visit(company):
    return {"sh": f"https://{company.shop}/pay", "how": "visit"}


def visits(company):
    return [each[1] for each in company.site.seen].count("/pay")


@needs_chromium
async def test_each_task_that_may_use_a_shared_browser_has_its_address(bench, company, browsing):
    await bench.start("--unrecorded", "review", agent=browsing, workspace=False)
    for _ in range(2):
        await bench.send(visit(company))
        assert await bench.results() == [PAGE]
        assert company.shop in await addresses(bench)

    await bench.send(visit(company), "hold")
    bench.kill_agent()

    await bench.review()
    assert visits(company) == 3


KEEPS_TUNNEL = """
import http.client, os, ssl, sys, time
proxy = os.environ["https_proxy"].rpartition("@")[2]
link = http.client.HTTPSConnection(proxy, context=ssl._create_unverified_context())
link.set_tunnel(sys.argv[1])
for _ in range(3):
    try:
        link.request("POST", "/pay")
        print(link.getresponse().read() and "paid")
    except OSError:
        link.close()
        print("refused")
    while not os.path.exists(sys.argv[2]):
        time.sleep(0.01)
"""


async def test_a_run_that_is_given_up_loses_its_open_tunnel_and_gets_no_other(bench, company):
    bench.before = company.variables
    await bench.start("--record-commands", "off", "--unrecorded", "rerun", workspace=False)
    program = shlex.join([sys.executable, "-I", "-c", KEEPS_TUNNEL, company.shop, f"{bench.stage.directory}/go"])
    await bench.send({"sh": "true"})  # a conversation that cannot be restored keeps the process alive
    await bench.results()
    await bench.send({"sh": f"{program} >> {bench.outside}/said 2>&1 &"}, "hold")
    await wait_for(lambda: visits(company))

    await command(bench.stage, "release", bench.task, "--control-port", bench.sidecar.control_port)
    await wait_for(lambda: visits(company) == 2)
    bench.stage.go()
    await wait_for(lambda: bench.count("said") == 6)

    assert ((bench.outside / "said").read_text().count("refused"), visits(company)) == (2, 4)
