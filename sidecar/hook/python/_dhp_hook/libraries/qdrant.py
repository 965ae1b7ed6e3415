"""Covers Qdrant's local mode, which is mem0's default. It writes to SQLite, but searches a copy in memory.

A new process loads that copy with all of the lost one's writes. So each search is a recorded, repeatable function.
A replayed write changes only the copy, which is therefore loaded again before its next live use.
"""

from __future__ import annotations

import inspect
from weakref import WeakSet

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import wrap

if TYPE_CHECKING:
    from .. import functions, interfaces
else:
    functions = Lazy("functions")
    interfaces = Lazy("interfaces")

_READS = (
    "query_points",
    "query_batch_points",
    "query_points_groups",
    "search",
    "scroll",
    "retrieve",
    "count",
    "facet",
)
_WRITES = (
    "__init__", "upsert", "delete", "update_vectors", "delete_vectors", "set_payload", "overwrite_payload",
    "delete_payload", "clear_payload", "batch_update_points", "upload_points", "upload_collection",
)  # fmt: skip

_stale: WeakSet[Any] = WeakSet()


def _refresh(store: Any) -> None:
    if store in _stale and store.persistent:
        with runs.using(None), runs.inside_store():
            for name, old in [*store.collections.items()]:
                new = type(old)(old.config, store._collection_path(name), store.force_disable_check_same_thread)
                new.text_indexes = getattr(old, "text_indexes", {})
                store.collections[name] = new
        _stale.discard(store)


def _write(original: Function, store: Any, /, *args: Any, **kwargs: Any) -> Any:
    if (run := runs.current()) is not None and run.rerun:
        _stale.add(store)
    else:
        _refresh(store)
    return original(store, *args, **kwargs)


def _read(original: Function, store: Any, /, *args: Any, **kwargs: Any) -> Any:
    def qdrant(method: str, arguments: Any, options: Any) -> Any:  # noqa: ARG001 - it tells the calls apart
        _refresh(store)
        return original(store, *arguments, **options)

    run, given = runs.current(), (original.__name__, args, kwargs)
    if run is None or run.token.startswith("fn") or not store.persistent:
        return qdrant(*given)
    recorded = functions.Recorded(qdrant, repeatable=True, ignore=("store", "original"))
    return (recorded.call_async if inspect.iscoroutinefunction(original) else recorded.call)(given, {})


def patch(module: Any) -> None:
    """Covers the module of either client."""
    kind = getattr(module, "AsyncQdrantLocal", None) or module.QdrantLocal
    interfaces.require(kind, "persistent", "collections", "force_disable_check_same_thread", _collection_path=1)
    for name in (each for each in (*_READS, *_WRITES) if each in vars(kind)):
        wrap(kind, name)(_read if name in _READS else _write)
