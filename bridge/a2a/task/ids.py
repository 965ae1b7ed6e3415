"""Translation between public ids and the agent's ids, in every field where A2A 1.0 has one.

A task keeps one public id for its whole life. Agents generate a new id for every run, and some change it between
turns, so each run has an ``IdMap``. Clients and other agents must never see an id that is valid for one run only.

Objects are rewritten in place, so the caller must be their only user. The cost per event is a few dictionary
look-ups, whatever its size. Ids inside message text, data parts or metadata are never touched.
"""

from __future__ import annotations

from bridge.errors import IdConflict
from bridge.jsontext import Json


class IdMap:
    """The mapping between a task's public ids and the ids of the agent's current run.

    The agent's ids may be unknown ("") when a run begins; the first event that has them binds them. An agent may
    answer a follow-up under a new task id. To allow that, call ``rebind`` first.

    Attributes:
        public_task: the task id that clients know.
        public_context: the context id that clients know.
        agent_task: the agent's id for the running attempt, "" while unknown.
        agent_context: the agent's context id, "" while unknown.
        others: public id to agent id, for other tasks that messages may refer to.
        renamed: by the id under which the agent has got a client's message, the client's own.
    """

    __slots__ = ("_open", "agent_context", "agent_task", "others", "public_context", "public_task", "renamed")

    def __init__(
        self, public_task: str, public_context: str, agent_task: str = "", agent_context: str = ""
    ) -> None:
        self.public_task = public_task
        self.public_context = public_context
        self.agent_task = agent_task
        self.agent_context = agent_context
        self.others: dict[str, str] = {}
        self.renamed: dict[str, str] = {}
        self._open = not agent_task

    def rebind(self) -> None:
        """Allows the agent's task id to change once. Called when a new request is sent to the agent."""
        self._open = True

    def bound(self) -> tuple[str, str]:
        """Returns the agent's current task and context ids, as recorded in a ``bound`` entry."""
        return self.agent_task, self.agent_context

    def may_name(self, task: Json) -> bool:
        """Whether a Task that the agent returns for this run's id can belong to this run.

        Agents that number their tasks reuse ids after a restart. The context id, if present, reveals such a reuse.
        """
        known = (self.agent_context, self.public_context)
        return not self.agent_context or (task.get("contextId") or self.agent_context) in known

    def to_public(self, event: Json) -> Json:
        """Rewrites an agent's StreamResponse to use the public ids.

        Empty ids are filled in. The public ids are accepted too, because some agents adopt the client's ids.

        Raises:
            IdConflict: the event names another task or another context; nothing was changed.
        """
        body = event.get("artifactUpdate")
        if body is None:
            body = event.get("statusUpdate")
        if body is not None:
            agent_task, agent_context = body.get("taskId"), body.get("contextId")
            if self._open or agent_task != self.agent_task or agent_context != self.agent_context:
                self._learn_agent_ids(agent_task, agent_context)
            body["taskId"] = self.public_task
            body["contextId"] = self.public_context
            if "status" in body:
                self._status_to_public(body["status"])
            return event
        task = event.get("task")
        if task is not None:
            self.task_to_public(task)
            return event
        message = event.get("message")
        if message is not None:
            self._reply_to_public(message)
        return event

    def task_to_public(self, task: Json) -> Json:
        """Rewrites an agent's Task (a GetTask or CancelTask result, a stream's first frame) to the public ids.

        Raises:
            IdConflict: it is another task or context; nothing was changed.
        """
        self._learn_agent_ids(task.get("id"), task.get("contextId"))
        task["id"] = self.public_task
        task["contextId"] = self.public_context
        self._status_to_public(task.get("status"))
        for message in task.get("history") or ():
            self._message_to_public(message)
        return task

    def references_to_agent(self, message: Json) -> None:
        """Rewrites a client Message's ``referenceTaskIds``, replacing the list with a new one."""
        references = message.get("referenceTaskIds")
        if references:
            message["referenceTaskIds"] = [self._reference_to_agent(each) for each in references]

    def unmap(self, agent_task: str) -> str:
        """Returns the public id for an agent's task id; an unknown id is returned unchanged."""
        if agent_task and agent_task == self.agent_task:
            return self.public_task
        return next((public for public, agent in self.others.items() if agent == agent_task), agent_task)

    def _reference_to_agent(self, public: str) -> str:
        if public == self.public_task:
            return self.agent_task or public
        return self.others.get(public, public)

    def _learn_agent_ids(self, agent_task: str | None, agent_context: str | None) -> None:
        # Checks both before it binds either, so that a conflict changes nothing.
        new_task = bool(agent_task) and agent_task != self.agent_task
        if new_task and not self._open and agent_task != self.public_task:
            raise IdConflict(
                f"the agent's event names task {agent_task!r}; the run is bound to {self.agent_task!r}"
            )
        new_context = bool(agent_context) and agent_context not in (self.agent_context, self.public_context)
        # The context may change only together with the task id.
        if new_context and self.agent_context and not new_task:
            raise IdConflict(
                f"the agent's event names context {agent_context!r}; the run is bound to {self.agent_context!r}"
            )
        if agent_task and self._open:
            self.agent_task, self._open = agent_task, False
        if agent_context and (new_context or not self.agent_context):
            self.agent_context = agent_context

    def _status_to_public(self, status: Json | None) -> None:
        message = status.get("message") if status else None
        if message is not None:
            self._message_to_public(message)

    def _message_to_public(self, message: Json) -> None:
        # Messages inside a task belong to it, whatever ids an agent wrote there. Absent ids stay absent.
        if self.renamed and (own := self.renamed.get(str(message.get("messageId")))):
            message["messageId"] = own
        if message.get("taskId"):
            message["taskId"] = self.public_task
        if message.get("contextId"):
            message["contextId"] = self.public_context
        references = message.get("referenceTaskIds")
        if references:
            message["referenceTaskIds"] = [self.unmap(each) for each in references]

    def _reply_to_public(self, message: Json) -> None:
        # A Message reply always has a context id, but has a task id only if the agent gave it one.
        self._learn_agent_ids(message.get("taskId"), message.get("contextId"))
        message["contextId"] = self.public_context
        self._message_to_public(message)
