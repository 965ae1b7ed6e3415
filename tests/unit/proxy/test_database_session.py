"""The sidecar's end of a hook's conversation about transactions."""

import asyncio
import json
from unittest.mock import AsyncMock, MagicMock

from sidecar.recorder.proxy.kinds.transactions import DatabaseSession
from sidecar.recorder.recording.journal import fenced


async def test_a_cancelled_commit_may_be_withdrawn_after_its_refusal():
    reader, writer = asyncio.StreamReader(), MagicMock(is_closing=lambda: False)
    for request in ({"op": "commit", "token": "stopped", "target": "db"}, {"unsent": True}):
        reader.feed_data(json.dumps(request).encode() + b"\n")
    reader.feed_eof()
    recorder = AsyncMock(steps=MagicMock(), attribution=AsyncMock(is_over=AsyncMock(side_effect=fenced())))

    await DatabaseSession(None, recorder, (reader, writer)).serve()

    assert [json.loads(each.args[0])["code"] for each in writer.write.call_args_list] == ["fenced"]
