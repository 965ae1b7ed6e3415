"""Covers anyio's streams and threads."""

from ..lazy import Any, Function
from ..patching import wrap
from ..work.background import as_job
from ..work.queues import channel_of, note_creator, patch_async_get, patch_get, patch_put


def patch(module: Any) -> None:
    """Covers anyio's memory streams, on which fasta2a's broker and MCP's sessions are built."""
    sender, receiver = module.MemoryObjectSendStream, module.MemoryObjectReceiveStream
    note_creator(receiver, "__post_init__")
    patch_put(sender, "send_nowait", unless_from=sender.send.__code__)
    patch_get(receiver, "receive_nowait", unless_from=receiver.receive.__code__)
    patch_async_get(receiver, "receive")

    @wrap(sender, "send")
    async def send(original: Function, stream: Any, item: Any) -> None:
        channel = channel_of(stream)
        channel.put(item)
        try:
            await original(stream, item)
        except BaseException:
            channel.remove(item)
            raise


def patch_threads(module: Any) -> None:
    """Covers ``anyio.to_thread``, whose threads outlast their jobs."""

    @wrap(module, "run_sync")
    async def run_sync(original: Function, func: Function, *args: Any, **kwargs: Any) -> Any:
        return await original(as_job(func), *args, **kwargs)
