"""The README's compose lines leave the agent its own networks, and open it to no further caller."""

import asyncio
import json
import secrets
import select
import socket

import pytest

from sidecar.testing.processes import CARD_PATH, free_port, wait_for
from tests.container.engine import IMAGES
from tests.container.recipe import TURN_S, compose_lines, project_of, text_of, with_settings

pytestmark = [pytest.mark.timeout(900), pytest.mark.parametrize("host", ["docker", "podman"], indirect=True)]

COMPLETED = "TASK_STATE_COMPLETED"
PROVIDER = {"OPENAI_BASE_URL": "http://provider:9190/v1", "BILLING_URL": "http://provider:9190"}
GET = "import sys, httpx; print(getattr(httpx.get(sys.argv[1], timeout=10), sys.argv[2]))"


def with_networks(lines, **networks):
    return f"{lines}networks: {json.dumps({'default': {}} | networks)}\n"


def with_provider(lines, service="provider", **settings):
    command = "python -m sidecar.tools.demo.provider --host 0.0.0.0 --pace 0.2"
    return with_settings(
        lines, service, image=IMAGES["sidecar"], entrypoint=command.split(), init=True,
        healthcheck={"disable": True}, **settings,
    )  # fmt: skip


def kill_agents_container(project):
    project.host.run("kill", project.container("agent"))


async def test_as_pasted_it_serves_its_host_and_no_page_neighbour_or_other_machine(host, shop, tmp_path):
    """The agent listens on loopback. A user has also published the port to all, and left out the host's name."""
    (world, image), port = shop, free_port()
    lines = compose_lines().replace('ports: ["', f'ports: ["{port}:8470", "')
    lines = with_provider(lines.replace(" --allowed-hosts sidecar", ""), "neighbour")
    with project_of(host, tmp_path, image, world.env | {"PORT": free_port()}, lines) as project:
        assert "summary-" in await asyncio.to_thread(project.sidecar, "send", secrets.token_hex(4))
        async with project.client() as web:
            assert (await web.get("/about")).status_code == 200
            for path in ("/about", CARD_PATH):
                assert (await web.get(path, headers={"Host": "rebound.example:8470"})).status_code == 403
            refusal = await web.get(f"http://{host.address}:{port}/about")
            assert (refusal.status_code, world.host in refusal.text) == (403, True)
        as_local = (
            "import httpx; print(httpx.get('http://sidecar:8470/about', headers={'Host': 'localhost'}).text)"
        )
        assert "containers that can call its agent" in project.run_in("neighbour", "python", "-c", as_local)


async def test_a_call_in_flight_outlives_an_agent_that_has_its_own_network_settings(host, shop, tmp_path):
    (world, image), order = shop, secrets.token_hex(4)
    lines = with_settings(compose_lines(), "agent", networks=["back"], hostname="shop", dns_opt=["timeout:1"])
    lines = with_networks(with_settings(lines, "agent", extra_hosts=[f"api.shop.test:{world.host}"]), back={})
    env = world.env | {"PORT": free_port(), "API_URL": world.env["API_URL"].replace(world.host, "api.shop.test")}
    with project_of(host, tmp_path, image, env, lines) as project:
        world.hold("payment", order)
        task = await project.send(order, order)
        await wait_for(lambda: world.answers["payment", order], TURN_S)
        kill_agents_container(project)
        world.release()
        host.run("start", project.container("agent"))
        task = await project.outcome(task)
        assert (task["status"]["state"], {*world.counts(order).values()}) == (COMPLETED, {1})
        assert text_of(task) == "".join(world.last_answers(order, "plan", "payment", "summary"))
        assert "add the sidecar" not in project.logs("sidecar")


async def test_a_server_sees_one_connection_for_a_call(host, shop, tmp_path):
    world, image = shop
    with socket.create_server((world.host, 0)) as server:
        server.settimeout(TURN_S)
        env = world.env | {"PORT": free_port(), "API_URL": f"http://{world.host}:{server.getsockname()[1]}"}
        with project_of(host, tmp_path, image, env, compose_lines()) as project:
            await project.send("order", "context")
            with (await asyncio.to_thread(server.accept))[0] as first:
                assert first.recv(4) == b"POST"


@pytest.mark.parametrize("sidecars", [["default"], ["default", "back"]], ids=["apart", "joined"])
async def test_an_agent_on_an_internal_network_gains_no_way_out(host, shop, tmp_path, sidecars):
    world, image = shop
    lines = with_settings(with_settings(compose_lines(), "agent", networks=["back"]), "sidecar", networks=sidecars)
    lines = with_settings(lines, "agent", sysctls=["net.ipv4.tcp_syn_retries=1"])  # Docker drops its packets
    with socket.create_server((world.host, 0)) as server:
        url = f"http://{world.host}:{server.getsockname()[1]}"
        env = world.env | {"PORT": free_port(), "API_URL": url}
        with project_of(host, tmp_path, image, env, with_networks(lines, back={"internal": True})) as project:
            connect = f"import socket; socket.create_connection({server.getsockname()}, 3)"
            project.run_in("sidecar", "python", "-c", connect)
            server.accept()[0].close()
            with pytest.raises(AssertionError, match=r"unreachable|timed out"):  # alone
                project.run_in("agent", "python", "-c", connect)
            await project.send("order", "context")
            await wait_for(lambda: "httpx.Connect" in project.logs("agent") or is_called(server), TURN_S)
            assert not is_called(server)


def is_called(server):
    return bool(select.select([server], [], [], 0)[0])


async def test_a_server_that_only_the_agent_reaches_is_called_and_the_log_names_its_network(
    engine, host, tmp_path
):
    host.load(engine, IMAGES["agent"])
    command = ["python", "accountant.py", "--host", "0.0.0.0"]
    lines = with_settings(compose_lines(), "agent", networks=["back"], command=command)
    lines = with_provider(with_provider(lines, networks=["back"]), "neighbour")
    back = {"internal": True, "ipam": {"config": [{"subnet": "10.77.0.0/24"}]}}
    with project_of(host, tmp_path, IMAGES["agent"], PROVIDER, with_networks(lines, back=back)) as project:
        task = await project.send("Check the open orders.", "context")

        async def has_begun():
            return "(2)" in text_of(await project.call("GetTask", id=task["id"]))

        await wait_for(has_begun, TURN_S)
        kill_agents_container(project)
        host.run("start", project.container("agent"))
        task = await project.outcome(task)
        assert (task["status"]["state"], "(6)" in text_of(task)) == (COMPLETED, True), task
        counts = json.loads(
            project.run_in("provider", "python", "-c", GET, "http://127.0.0.1:9190/counts", "text")
        )
        assert counts in ({"calls": 6, "invoices": 1}, {"calls": 7, "invoices": 1})
        named = "'shop_back' (10.77.0.0/24)" if host.cli == "docker" else "10.77.0.0/24"
        assert f"add the sidecar to the agent's network {named}" in project.logs("sidecar")
        assert (
            project.run_in("neighbour", "python", "-c", GET, f"http://sidecar:8470{CARD_PATH}", "status_code")
            == "403\n"
        )


async def test_a_container_that_can_call_the_agent_may_call_its_sidecar(engine, host, tmp_path):
    host.load(engine, IMAGES["agent"])
    command = ["python", "accountant.py", "--host", "0.0.0.0"]
    lines = with_provider(with_settings(compose_lines(), "agent", command=command))
    with project_of(host, tmp_path, IMAGES["agent"], PROVIDER, lines) as project:
        task = await project.outcome(await project.send("Check the open orders.", "context"))
        assert task["status"]["state"] == COMPLETED
        assert (
            project.run_in("provider", "python", "-c", GET, f"http://sidecar:8470{CARD_PATH}", "status_code")
            == "200\n"
        )
        async with project.client() as web:
            assert (await web.get(CARD_PATH, headers={"Host": "rebound.example:8470"})).status_code == 421
