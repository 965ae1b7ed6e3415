"""Secrets inside encodings, and files as other programs save them."""

import gzip
import io
import json
import ssl
import struct
import zipfile
import zlib
from base64 import b64decode, b64encode, encodebytes

import pytest

from bridge.calls.content.streams import events_of
from bridge.forks.secrets import StandIns
from bridge.journal import Kind, chain, genesis
from sidecar.base.net import tls
from sidecar.base.net.certs import Authority
from sidecar.base.util import text_files
from sidecar.base.util.layers import edited, edited_frames, edited_stream
from sidecar.ops.verify import verify
from sidecar.relay.front.auth.tokens import add_key
from sidecar.tools.export.redaction import Redaction
from tests.unit.ops.journals import AT, FIRST, chunk, draft, killed_and_finished

TEXT = b'He said "hi". ' * 9 + b"hunter2"
PIECES = ["use hu", "nt", "er2."]


def edit(text, _name=""):
    return text.replace(b"hunter2", b"XXXXXXX")


def zipped(data):
    with zipfile.ZipFile(out := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("a", data)
    return out.getvalue()


@pytest.mark.parametrize(
    ("wrap", "unwrap"),
    [
        (lambda data: b64encode(gzip.compress(data)), lambda data: gzip.decompress(b64decode(data))),
        (encodebytes, b64decode),
        (zlib.compress, zlib.decompress),
        (zipped, lambda data: zipfile.ZipFile(io.BytesIO(data)).read("a")),
        (lambda data: data.decode().encode("utf-16"), lambda data: data.decode("utf-16").encode()),
        (lambda data: json.dumps([json.dumps({"a": data.decode()})]).encode(),
         lambda data: json.loads(json.loads(data)[0])["a"].encode()),
    ],
)  # fmt: skip
def test_a_text_is_edited_inside_its_wrapping(wrap, unwrap):
    assert unwrap(edited(wrapped := wrap(TEXT), edit)) == edit(TEXT)
    assert edited(wrapped, lambda text, _: text) == wrapped


def test_a_streamed_text_is_edited_as_a_whole():
    events = [json.dumps({"type": "content_block_delta", "delta": {"text": each}}).encode() for each in PIECES]
    frames, headers = b"", b"\x0b:event-type\x07\x00\x05chunk"
    for payload in (b'{"bytes":"%b"}' % b64encode(each) for each in events):
        frame = struct.pack(">II", 16 + len(headers) + len(payload), len(headers))
        frame += zlib.crc32(frame).to_bytes(4) + headers + payload
        frames += frame + zlib.crc32(frame).to_bytes(4)
    lines = edited_stream(b"".join(b"event: x\r\ndata: %b\r\n\r\n" % each for each in events), edit)
    for found in (events_of("", lines), events_of("amazon.eventstream", edited_frames(frames, edit))):
        assert [each["delta"]["text"] for each in found] == ["use XX", "XX", "XXX."]


def test_a_secret_across_an_artifacts_chunks_is_replaced():
    task, entries = killed_and_finished()
    drafts = [(each.kind, each.body) for each in entries[:4]]
    drafts += [draft(Kind.EVENT, event=chunk(task, each)) for each in ("pass", "word=hu", "nter2 ok")]
    redaction = Redaction(task, chain(genesis(task), FIRST, AT, drafts), StandIns())
    redaction.learn()
    redacted = redaction.entries()
    assert (verify(task, redacted).problems, [*redaction.found]) == ((), ["an artifact"])
    assert b"nter2" not in redacted[-1].body


def test_files_with_a_byte_order_mark_are_read_like_others(tmp_path):
    def saved(name, content):
        (tmp_path / name).write_bytes(("\ufeff" + content.decode().replace("\n", "\r\n")).encode())
        return str(tmp_path / name)

    pair = Authority.create("ca").issue("a", ["a"])
    files = tls.TlsFiles(saved("cert", pair.cert), saved("key", pair.key), saved("ca", pair.cert))
    assert tls.read_pem(files)[0] == pair.key
    assert isinstance(tls.blocking_client_context(files), ssl.SSLContext)
    add_key(tokens := saved("tokens", b"# callers"), "ann")
    assert text_files.read(tokens).startswith(b"# callers\nann sha256:")


def test_a_member_that_was_left_alone_is_not_searched_again_but_a_changed_one_is():
    def noting(text, name):
        seen.append(text)
        return edit(text, name)

    seen, unchanged, data = [], set(), b'{"a":"plain","b":"hunter2"}'
    assert [edited(data, noting, unchanged=unchanged) for _ in range(2)] == [edit(data)] * 2
    assert seen == [b"plain", b"hunter2", b"hunter2"]


@pytest.mark.parametrize("text", ["gAAAAABl-AKIAIOSFODNN7EXAMPLQ-x=", "AKIAIOSFODNN7EXAMPLQ"])
@pytest.mark.parametrize("place", ["request", "response", "cookies", "headers"])
def test_only_the_sidecars_ciphertexts_are_not_searched_for_secrets(place, text):
    task, entries = killed_and_finished()
    value = text if place in ("cookies", "headers") else {"sealed": text}
    first = draft(Kind.DISPATCHED, **json.loads(entries[0].body), **{place: value})
    redaction = Redaction(task, chain(genesis(task), FIRST, AT, [first]), StandIns())
    redaction.learn()
    is_kept = json.loads(redaction.entries()[0].body)[place] == value
    assert (is_kept, not redaction.found) == (text.startswith("gAAAAA"),) * 2
