"""A ``@recorded`` function that has captured an HTTP client is replayed, unless that is another client now."""

import sysconfig

import pytest

from sidecar.base.net.certs import write_files
from tests.frameworks.environments import python_of
from tests.integration.local.conftest import AGENT
from tests.integration.local.test_functions import Shop
from tests.integration.support.origin import origin
from tests.overlay import ROOT

PROGRAM = """
    import ssl, {module}
    from sidecar.worker import recorded
    URL, WHO, KEY = {url!r}, "bob" if IS_RESTARTED else "ann", "2retnuh"[::-1]
    def having(client, **members):
        vars(client).update(members)
        return client
    def certified(name):
        context = ssl.create_default_context()
        context.load_cert_chain(DIRECTORY / f"{{name}}.pem", DIRECTORY / f"{{name}}.key")
        return context
    def tool(client):
        @recorded
        async def pay(amount):
            if hasattr(client, "models"):
                return client.post("/pay", cast_to=str) and amount
            if inspect.isawaitable(answer := client.post(URL + "/pay", json=amount)):
                await answer
            return amount
        return pay
    pay = tool({client})
    result = [await pay(1), await pay(2)]
    hold()
"""
SAME = [
    "httpx.Client()",
    "httpx.Client(base_url=URL, headers={'x-who': KEY}, auth=('ann', KEY), timeout=60 + IS_RESTARTED)",
    "httpx.AsyncClient(cookies={'user': KEY}, verify=certified('ann'))",
    "httpx.Client(auth=lambda request: request, event_hooks={'response': [lambda r: r.raise_for_status()]})",
    "httpx2.Client(mounts={'https://': httpx2.HTTPTransport(proxy=URL)})",
    "aiohttp.ClientSession(headers={'x-who': KEY})",
    "requests.Session()",
]
OTHER = [
    "httpx.Client(base_url=f'{URL}/{WHO}')",
    "httpx.Client(headers={'authorization': WHO})",
    "httpx.Client(params={'account': WHO})",
    "httpx.AsyncClient(auth=(WHO, KEY))",
    "httpx.Client(cookies={'user': WHO})",
    "httpx.Client(verify=certified(WHO))",
    "httpx.Client(auth=(lambda who: lambda request: who and request)(WHO))",
    "httpx.Client(mounts={'https://': httpx.HTTPTransport(uds=str(DIRECTORY / WHO))})",
    "httpx and having(httpx.Client(), tenant=WHO)",
    "aiohttp.ClientSession(headers={'x-who': WHO})",
    "aiohttp.ClientSession(cookies={'user': WHO})",
    "requests and having(requests.Session(), auth=(WHO, KEY))",
]


async def check(local, same, other, head=""):
    write_files(local.stage.directory, [], ["ann", "bob"])
    with origin(Shop) as shop:
        tasks = {}
        for client in (*same, *other):
            module = client.replace(".", " ").split()[0]
            tasks[client] = local.send(head, PROGRAM.format(module=module, url=shop.url, client=client))
            await local.holding(*tasks.values())
        assert not local.sidecar.logged("cannot recognize")
        await local.kill_agent(*tasks.values())
        for client in same:
            assert await local.result(tasks[client]) == "[1, 2]", client
            assert "hunter2" not in repr(await local.stage.journal(tasks[client].task_id))
        for client in other:
            assert (await local.review(tasks[client]))["reason"] == "diverged", client
        assert len(shop.seen) == 2 * len(tasks)


async def test_a_client_is_compared_by_what_it_reaches_and_as_whom(local):
    await local.start()
    await check(local, SAME, OTHER)


@pytest.mark.matrix
async def test_so_is_the_client_of_a_model(local):
    await local.start([python_of("model_clients"), AGENT[1]])
    kinds = ("openai.OpenAI", "anthropic.Anthropic")
    same, other = ([f"{each}(base_url=URL, api_key={key})" for each in kinds] for key in ("KEY", "WHO"))
    await check(local, same, other, f"sys.path += [{str(ROOT)!r}, {sysconfig.get_path('purelib')!r}]")
