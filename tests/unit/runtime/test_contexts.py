"""References to other tasks are translated to the agent's ids, limited to the same caller, and cached."""

from __future__ import annotations

from types import SimpleNamespace

from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from sidecar.base.errors import StoreUnavailable
from sidecar.base.records import Caller, TaskView
from sidecar.runtime.agent_state.local_agent import AgentProcess
from sidecar.runtime.agent_state.lookups import ContextLookup
from sidecar.runtime.journals.bindings import CACHE_SIZE, Binding, BindingCache

HERE, ME = "http://agent:1", Caller()


class FakeStore:
    """A store that knows tasks as (task, caller, endpoint, whether it has ended)."""

    def __init__(self, *tasks: tuple[str, Caller, str, bool]) -> None:
        self.tasks = {task: (caller, endpoint, ended) for task, caller, endpoint, ended in tasks}
        self.read: list[str] = []

    async def keys(self, _):
        return []

    async def view(self, task: str) -> TaskView | None:
        if task == "away":
            raise StoreUnavailable("nobody answers")
        if task not in self.tasks:
            return None
        caller, _, ended = self.tasks[task]
        state = "TASK_STATE_COMPLETED" if ended else "TASK_STATE_WORKING"
        return TaskView(task, caller.tenant, caller.principal, "c", "", state, 0, True)

    async def entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        self.read.append(task)
        bound = [
            {"endpoint": self.tasks[task][1], "task": name, "context": "x"} for name in ("old", f"agent-{task}")
        ]
        drafts = [Draft(Kind.BOUND, write(each)) for each in bound]
        return chain(genesis(task), Fence(1, "s"), 1, drafts)[after:]


def lookup(shelf: FakeStore) -> ContextLookup:
    async def related(views: list[TaskView], *_) -> list[TaskView]:
        return [view for view in views if view.task_id != "hidden"]

    return ContextLookup(
        None, SimpleNamespace(endpoint=HERE, process=AgentProcess(0, "")), shelf, BindingCache(shelf), related
    )


def handoff(first: list[str], *later: list[str]) -> Handoff:
    made = Handoff.absent("T")
    made.dispatched = {"intent": {"inputs": {"message": {"referenceTaskIds": first}}}}
    made.inputs = [{"message": {"referenceTaskIds": named}} for named in later]
    return made


async def test_tasks_that_messages_refer_to() -> None:
    shelf = FakeStore(
        ("mine", ME, HERE, True), ("later", ME, HERE, False), ("theirs", Caller("t"), HERE, True),
        ("elsewhere", ME, "http://agent:2", True), ("hidden", ME, HERE, True),
    )  # fmt: skip
    at, said = (
        lookup(shelf),
        handoff(["mine", "theirs", "away", "T", "hidden"], ["later", "elsewhere", "nobody's", "mine"]),
    )
    wanted = {"mine": "agent-mine", "later": "agent-later"}
    assert await at.referenced_tasks(said, ME) == wanted
    shelf.read.clear()
    assert await at.referenced_tasks(said, ME) == wanted
    assert set(shelf.read) == {"later"}  # what has ended stays as it is
    assert await at.referenced_tasks(handoff([]), ME) == {}


async def test_the_context_cache_is_bounded() -> None:
    shelf = FakeStore(("t", ME, HERE, True))
    bindings = BindingCache(shelf)
    assert await bindings.of("t", ended=True) == Binding(HERE, "agent-t", "x", 1)
    for number in range(CACHE_SIZE):
        bindings.note(Handoff.absent(str(number)))
    assert await bindings.of("t", ended=True) == Binding(HERE, "agent-t", "x", 1)
    assert len(shelf.read) == 4
