"""The protocols through which the runtime calls the store, the agent, webhooks, the clock and metrics.

``main`` wires in the implementations, and tests substitute fakes. Import every name from this package.
"""

from sidecar.base.ports.agent import (
    INQUIRY_BYTES_MAX,
    INQUIRY_PATH,
    AgentLink,
    AgentRun,
    EndedRun,
    EndKind,
    Probe,
    RunEnd,
)
from sidecar.base.ports.backends import (
    Backend,
    BlockingStore,
    BlockingVoter,
    StoreInspector,
    StoreMonitor,
    StoreOverview,
)
from sidecar.base.ports.cluster import RemoteVoter, VoterKeyValue
from sidecar.base.ports.host import Clock, Gauge, Observer
from sidecar.base.ports.push import CHILD_NOT_FOUND, DeliveryResult, Notification, PushConfigs, PushSender, Sealer
from sidecar.base.ports.service import TaskOperations, TaskService
from sidecar.base.ports.store import (
    ChangeFeed,
    Cleanup,
    EntryReader,
    Inbox,
    JournalStore,
    KeyValue,
    Leases,
    OnChange,
    OnDeath,
    Placement,
    QueueIndex,
    Readiness,
    ReplicaCache,
    StoppedTasks,
    Store,
    StoreHealth,
    TaskCatalog,
    Voter,
    WorkScan,
)
