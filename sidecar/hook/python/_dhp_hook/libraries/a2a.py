"""Leaves the A2A SDK's task stores alone. A re-run is a new task there, or overwrites the lost run's."""

import inspect

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, replace, wrap
from ..uses.reports import remember

if TYPE_CHECKING:
    from ..drawn import ids
else:
    ids = Lazy("drawn.ids")


async def _inside_store(original: Function, /, *args: Any, **kwargs: Any) -> Any:
    with runs.inside_store():
        return await original(*args, **kwargs)


async def _get(original: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Hides a lost run's task from the re-run that has its id, which must begin as the first run did."""
    task = await original(*args, **kwargs)
    if task is None or runs.in_store.get():  # a store may choose between insert and update by its own ``get``
        return task
    if task.id in ids.replaced_tasks:
        return None
    remember(ids.stored_tasks, task.id, None)
    return task


async def _save(original: Function, store: Any, /, task: Any, *args: Any, **kwargs: Any) -> Any:
    result = await original(store, task, *args, **kwargs)
    ids.replaced_tasks.discard(task.id)
    return result


def _cover(store: Any, names: "list[str]", *, has_tasks: bool) -> None:
    for name in names:
        if inspect.iscoroutinefunction(vars(store).get(name)):
            wrap(store, name)(_inside_store)
    if has_tasks:
        wrap(store, "get")(_get)
        wrap(store, "save")(_save)


def patch(module: Any) -> None:
    """Covers the module of a database store."""
    for name, store in [*vars(module).items()]:
        if isinstance(store, type) and store.__module__ == module.__name__:
            _cover(store, [*vars(store)], has_tasks=name == "DatabaseTaskStore")


def patch_interface(module: Any) -> None:
    """Covers the agent's own task stores. Only the interface's methods count, since others may do its work."""
    interface = module.TaskStore

    def on_subclass(store: Any, /, **kwargs: Any) -> None:
        super(interface, store).__init_subclass__(**kwargs)
        is_whole = all(inspect.iscoroutinefunction(vars(store).get(name)) for name in ("get", "save"))
        if is_whole and not store.__module__.startswith("a2a."):
            with Harmless("a task store is recorded like the agent's other data"):
                _cover(store, [*interface.__abstractmethods__], has_tasks=True)

    replace(interface, "__init_subclass__", classmethod(on_subclass))
