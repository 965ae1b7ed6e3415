"""A stand-in for Redis with its JSON and search modules: ``with_search.py PORT``.

LangGraph's saver needs both, and neither Debian nor conda-forge builds them. fakeredis has the first. This adds
the three search commands that the saver sends, for queries that are a conjunction of tags.
"""

import json
import re
import sys

from fakeredis import TcpFakeServer
from fakeredis._commands import command
from fakeredis._helpers import OK, SimpleError
from fakeredis._socket import FakeSocket

prefixes = {}


def after(words, name, count):
    return words[words.index(name) + 1 :][:count] if name in words else []


def text_of(value):
    return (value if isinstance(value, str) else json.dumps(value)).encode()


@command(name="FT.CREATE", fixed=(bytes,), repeat=(bytes,))
def ft_create(_, index, *words):
    prefixes[index] = after(words, b"PREFIX", 2)[1]
    return OK


@command(name="FT.INFO", fixed=(bytes,))
def ft_info(_, index):
    if index not in prefixes:
        raise SimpleError(f"{index.decode()}: no such index")
    return [b"index_name", index]


@command(name="FT.SEARCH", fixed=(bytes, bytes), repeat=(bytes,))
def ft_search(socket, index, query, *words):
    tag = r"@(\w+):\{((?:\\.|[^}])*)\}"
    assert not re.sub(tag, "", query.decode()).strip("() *"), query
    tags = [(name, re.sub(r"\\(.)", r"\1", each).split("|")) for name, each in re.findall(tag, query.decode())]
    stored = [(key, socket._db[key].value.value) for key in [*socket._db] if key.startswith(prefixes[index])]
    found = [(key, each) for key, each in stored if all(each.get(name) in values for name, values in tags)]
    if order := after(words, b"SORTBY", 2):
        found.sort(key=lambda each: each[1][order[0].decode()], reverse=order[1] == b"DESC")
    first, count = map(int, after(words, b"LIMIT", 2) or (0, 10))
    names = after(words, b"RETURN", 1 + int(after(words, b"RETURN", 1)[0]))[1:]
    rows = []
    for key, each in found[first : first + count]:
        values = {name: each.get(name.decode().removeprefix("$.")) for name in names}
        rows.append((key, {name: text_of(value) for name, value in values.items() if value is not None}))
    if socket._client_info.protocol_version == 3:
        results = [{b"id": key, b"extra_attributes": fields, b"values": []} for key, fields in rows]
        return {b"total_results": len(found), b"results": results, b"attributes": [], b"warning": []}
    return [len(found), *(each for key, fields in rows for each in (key, [*sum(fields.items(), ())]))]


FakeSocket.ft_create, FakeSocket.ft_info, FakeSocket.ft_search = ft_create, ft_info, ft_search
TcpFakeServer(("127.0.0.1", int(sys.argv[1]))).serve_forever()
