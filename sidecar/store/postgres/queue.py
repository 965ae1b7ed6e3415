"""The index of queued tasks (``bridge.lifecycle.queue``), which triggers derive from the journals.

It is installed without a new schema revision, so that older releases can still open the store. Its functions run
with their owner's privileges, so the grants that sidecars already have are enough.
"""

from __future__ import annotations

from bridge.lifecycle.queue import PASSED_OVER_MAX, QueuedTask, QueuePage, QueueQuery, QueueSize
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.statements import SCHEMA, Statement, json_list, texts

# A function keeps its plans, which must stay good when the queue grows.
FUNCTION = """LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off"""

TABLE = "queue"

# ``write_changes`` writes a handoff before its entries. The triggers lock the two tables in the same order.
SCRIPT = f"""
CREATE TABLE queue (
    handoff bigint PRIMARY KEY, since bigint NOT NULL, not_before bigint NOT NULL, task text NOT NULL,
    group_label text COLLATE "C" NOT NULL, lane text COLLATE "C" NOT NULL, context text COLLATE "C" NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.01);
CREATE INDEX queue_by_lane ON queue (group_label, lane, since, handoff);
CREATE INDEX queue_by_context ON queue (group_label, lane, context, since, handoff);
CREATE FUNCTION leave_queue() RETURNS trigger {FUNCTION} AS $$
BEGIN
    DELETE FROM queue WHERE handoff = OLD.id;
    RETURN NULL;
END $$;
CREATE FUNCTION enter_queue() RETURNS trigger {FUNCTION} AS $$
DECLARE
    queued text := (SELECT task FROM handoffs WHERE id = NEW.handoff AND state = 'queued');
    place jsonb;
BEGIN
    IF queued IS NOT NULL AND position('"queue":{{'::bytea IN NEW.body) > 0 THEN
        place := convert_from(NEW.body, 'UTF8')::jsonb->'queue';
        DELETE FROM queue WHERE handoff = NEW.handoff;
        INSERT INTO queue VALUES (
            NEW.handoff, (place->'since')::bigint, (place->'not_before')::bigint, queued,
            place->>'group', place->>'lane', place->>'context');
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER dequeued AFTER UPDATE ON handoffs FOR EACH ROW
    WHEN (OLD.state = 'queued' AND NEW.state <> 'queued') EXECUTE FUNCTION leave_queue();
CREATE TRIGGER queued AFTER INSERT ON entries FOR EACH ROW
    WHEN (NEW.kind = 'orphaned') EXECUTE FUNCTION enter_queue();
CREATE FUNCTION queue_page(
    of_group text, after text, lanes bigint, also text[], depth bigint, now_ms bigint, but_contexts text[]
) RETURNS TABLE (name text, follows boolean, queued_at bigint, task_id text) {FUNCTION} STABLE AS $$
DECLARE
    following text[] := '{{}}';
    busy bigint := cardinality(but_contexts);
BEGIN
    FOR i IN 1 .. lanes LOOP
        after := (SELECT lane FROM queue WHERE group_label = of_group AND lane > after ORDER BY lane LIMIT 1);
        EXIT WHEN after IS NULL;
        following := following || after;
    END LOOP;
    RETURN QUERY SELECT named, named = ANY(following), since, task
    FROM (SELECT DISTINCT unnest(following || also) AS named) names LEFT JOIN LATERAL (
        WITH RECURSIVE of_contexts AS (
            (SELECT * FROM queue WHERE busy > 0 AND group_label = of_group AND lane = named
            ORDER BY context, since, handoff LIMIT 1)
            UNION ALL SELECT later.* FROM of_contexts, LATERAL (
                SELECT * FROM queue WHERE group_label = of_group AND lane = named AND context > of_contexts.context
                ORDER BY context, since, handoff LIMIT 1) later)
        SELECT * FROM (
            (SELECT * FROM of_contexts LIMIT depth + busy) UNION
            (SELECT * FROM queue WHERE group_label = of_group AND lane = named AND not_before <= now_ms
            ORDER BY since, handoff LIMIT depth + least(busy, 1) * {PASSED_OVER_MAX})) candidates
        WHERE not_before <= now_ms AND context <> ALL(but_contexts) ORDER BY since, handoff LIMIT depth
    ) heads ON true
    ORDER BY named COLLATE "C", since, handoff;
END $$;
CREATE FUNCTION queue_size(of_group text) RETURNS TABLE (tasks bigint, oldest bigint) {FUNCTION} STABLE AS $$
BEGIN
    RETURN QUERY SELECT count(*), coalesce(min(since), 0) FROM queue WHERE group_label = of_group;
END $$;
"""
"""Creates the index in the first schema of the search path."""

_INSTALLED = Statement("SELECT 1 FROM pg_tables WHERE schemaname = :schema AND tablename = :table")
_PAGE = Statement(f"""
SELECT * FROM {SCHEMA}.queue_page(
    :group, :after, :lanes, {texts("also")}, :depth, :now_ms, {texts("but_contexts")})
""")
_SIZE = Statement(f"SELECT * FROM {SCHEMA}.queue_size(:group)")


def is_installed(database: Database, table: str = TABLE) -> bool:
    """Returns whether the store has the index, or another table that no revision creates."""
    return bool(database.run(_INSTALLED, schema=database.url.schema, table=table))


class QueueReads:
    """The reads of ``ports.QueueIndex``. Thread-safe."""

    def __init__(self, database: Database) -> None:
        self._database, self._is_installed = database, False

    def page(self, query: QueueQuery) -> QueuePage:
        """Returns the first tasks of some lanes."""
        lists = {"also": json_list(query.also), "but_contexts": json_list(query.but_contexts)}
        rows = self._database.run(_PAGE, **query._asdict() | lists)
        lanes = dict.fromkeys(lane for lane, follows, _, _ in rows if follows)
        return QueuePage([*lanes], [QueuedTask(lane, since, task) for lane, _, since, task in rows if task])

    def size(self, group: str) -> QueueSize | None:
        """Returns the size of a group's queue, or None if the store has no index."""
        self._is_installed = self._is_installed or is_installed(self._database)
        return QueueSize(*self._database.run(_SIZE, group=group)[0]) if self._is_installed else None
