-- The rows of one name apply in their order, even if one of them is rejected:
--  * A replace or cancel deletes the earlier rejected rows of its name, which would otherwise undo it when they are retried.
--    A rejected replace deletes only those that were not yet due.
--  * An enqueue cannot take the place of an earlier replace or cancel, so it is held behind a rejected one, with the code held_name.
--  * In a job queue, a name includes the key. The setting spillway.name_scopes maps the IDs of such rows to 1, or to 2 if the
--    key is not known (outboxdb.NameScope). A cancel without a key applies to the rejected rows if they all have the same one.
CREATE INDEX IF NOT EXISTS outbox_rejected_name ON spillway.outbox_rejected (topic, dedup_id, (id + 0)) WHERE dedup_id IS NOT NULL;
CREATE INDEX IF NOT EXISTS outbox_rejected_name_holder ON spillway.outbox_rejected (topic, dedup_id, (id + 0))
  WHERE jsonb_typeof(headers) = 'array' OR code = 'held_name';

-- outbox_finish calls this after it has copied the rejected rows, and before it deletes the batch.
CREATE OR REPLACE FUNCTION spillway.outbox_order_names(sent bigint[], rejected bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  superseded bigint[];
  scopes jsonb = CAST(nullif(current_setting('spillway.name_scopes', true), '') AS jsonb);
BEGIN
  PERFORM FROM spillway.outbox_rejected WHERE dedup_id IS NOT NULL ORDER BY topic, dedup_id LIMIT 1;
  IF NOT FOUND THEN
    RETURN;
  END IF;
  -- Rejected rows count too, so that retrying only the earlier row cannot bring the message back.
  SELECT array_agg(earlier.id) INTO superseded FROM (
    SELECT o.topic, o.dedup_id, scope IS NOT NULL AS by_key, CASE WHEN scope IS NOT NULL THEN o.key END AS key,
      max(o.id) AS id, max(o.enqueued_at) AS enqueued_at,
      max(o.id) FILTER (WHERE o.headers ->> 0 = 'cancel' OR n <= cardinality(sent)) AS supersedes_all_below,
      max(o.id) FILTER (WHERE o.headers ->> 0 = 'cancel' AND o.key IS NULL) AS keyless_cancel
    FROM unnest(sent || rejected) WITH ORDINALITY batch (id, n), LATERAL (SELECT * FROM spillway.outbox WHERE id = batch.id LIMIT 1) o,
      LATERAL (SELECT scopes ->> CAST(o.id AS text) AS scope) s
    WHERE jsonb_typeof(o.headers) = 'array' AND scope IS DISTINCT FROM '2'
      AND (SELECT code FROM spillway.outbox_rejected WHERE id = o.id LIMIT 1) IS DISTINCT FROM 'key_required'
    GROUP BY 1, 2, 3, 4
  ) newest, LATERAL (
    SELECT id FROM spillway.outbox_rejected r WHERE topic = newest.topic AND dedup_id = newest.dedup_id AND id + 0 < newest.id
      AND (id + 0 < newest.supersedes_all_below OR delay > interval '0' OR deliver_at > newest.enqueued_at)
      AND (NOT newest.by_key OR key IS NOT DISTINCT FROM newest.key OR id + 0 < newest.keyless_cancel AND NOT EXISTS (
        SELECT FROM spillway.outbox_rejected other WHERE other.topic = r.topic AND other.dedup_id = r.dedup_id
          AND other.id + 0 < newest.keyless_cancel AND other.key <> r.key OFFSET 0)) OFFSET 0
  ) earlier;
  IF superseded IS NOT NULL THEN
    PERFORM spillway.outbox_resolve(superseded, '', true);
  END IF;
  -- The row that held a name may have been retried or deleted since the batch was read.
  UPDATE spillway.outbox_rejected held SET retry = true WHERE id = ANY (rejected) AND code = 'held_name' AND (
    SELECT holder.retry OR holder.id >= held.id FROM spillway.outbox_rejected holder
    WHERE holder.topic = held.topic AND holder.dedup_id = held.dedup_id AND jsonb_typeof(holder.headers) = 'array'
    ORDER BY holder.id + 0 LIMIT 1) IS NOT FALSE;
END $$;

-- Retries the rows that are held behind a replace or cancel, once that is retried or deleted.
CREATE OR REPLACE FUNCTION spillway.outbox_release_name() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  UPDATE spillway.outbox_rejected SET retry = true WHERE topic = OLD.topic AND dedup_id = OLD.dedup_id AND code = 'held_name' AND NOT retry;
  RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER outbox_release_name AFTER DELETE ON spillway.outbox_rejected
FOR EACH ROW WHEN (jsonb_typeof(OLD.headers) = 'array') EXECUTE FUNCTION spillway.outbox_release_name();
