"""Calls URLs with each of Python's HTTP clients, and prints the outcomes as JSON: ``clients.py CASES``.

A case has a ``url``, and may have the file of CAs to ``verify`` with, a ``proxy`` and a ``timeout``. ``dotenv`` is
the text of a ``.env`` file to load first. It runs on Python 3.9.
"""

import asyncio
import functools
import io
import json
import os
import re
import ssl
import sys
import urllib.request
from unittest import mock

import aiohttp
import botocore.awsrequest
import botocore.httpsession
import botocore.utils
import dotenv
import httplib2
import httpx
import requests


@functools.cache
def context(verify):
    return ssl.create_default_context(cafile=verify) if verify else ssl._create_unverified_context()


def with_httpx(url, verify, proxy, timeout):
    options = {"verify": context(verify)} if verify is not None else {}
    return httpx.post(url, content="a", proxy=proxy, timeout=timeout, **options).text


async def with_async_httpx(url, verify, proxy, timeout):
    options = {"verify": context(verify)} if verify is not None else {}
    async with httpx.AsyncClient(proxy=proxy, timeout=timeout, **options) as client:
        return (await client.post(url, content="a")).text


def with_requests(url, verify, proxy, timeout):
    proxies = {"http": proxy, "https": proxy} if proxy else None
    return requests.post(url, "a", verify=verify, proxies=proxies, timeout=timeout).text


def with_urllib(url, verify, proxy, timeout):
    handlers = [urllib.request.ProxyHandler({"http": proxy, "https": proxy} if proxy else None)]
    handlers.append(urllib.request.HTTPSHandler(context=None if verify is None else context(verify)))
    with urllib.request.build_opener(*handlers).open(url, b"a", timeout) as answer:
        return answer.read().decode()


async def with_aiohttp(url, verify, proxy, timeout):
    tls = ssl.create_default_context() if verify is None else context(verify)
    limit = aiohttp.ClientTimeout(sock_connect=timeout)
    async with aiohttp.ClientSession(trust_env=True, timeout=limit) as session:
        return await (await session.post(url, data="a", ssl=tls, proxy=proxy)).text()


def with_botocore(url, verify, proxy, timeout):
    proxies = {"http": proxy, "https": proxy} if proxy else botocore.utils.get_environ_proxies(url)
    verify = os.environ.get("REQUESTS_CA_BUNDLE", True) if verify is None else verify
    session = botocore.httpsession.URLLib3Session(verify, proxies, timeout)
    return session.send(botocore.awsrequest.AWSRequest("POST", url, data=b"a").prepare()).text


def with_httplib2(url, verify, proxy, timeout):
    verify = os.environ.get("SSL_CERT_FILE") if verify is None else verify
    options = {"proxy_info": httplib2.proxy_info_from_url(proxy)} if proxy else {}
    web = httplib2.Http(timeout=timeout, ca_certs=verify or None, **options)
    web.disable_ssl_certificate_validation = verify is False
    return web.request(url, "POST", "a")[1].decode()


CLIENTS = [value for name, value in [*globals().items()] if name.startswith("with_")]


def outcome(client, case):
    try:
        result = client(case["url"], case.get("verify"), case.get("proxy"), case.get("timeout", 60))
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    except Exception as error:  # noqa: BLE001
        return f"{type(error).__module__}.{type(error).__name__}: {re.sub('0x[0-9a-f]+', '', str(error))}"


def outcomes(case):
    with mock.patch.dict(os.environ):
        dotenv.load_dotenv(stream=io.StringIO(case.get("dotenv", "")))
        return {each.__name__[5:]: outcome(each, case) for each in CLIENTS}


if __name__ == "__main__":
    json.dump({name: outcomes(case) for name, case in json.loads(sys.argv[1]).items()}, sys.stdout, indent=1)
