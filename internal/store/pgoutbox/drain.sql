-- The functions named outbox_* are for Spillway's own use. Each change is one call, so that a client that freezes
-- holds no lock.

-- Serializes all changes other than enqueue, and returns the state. It creates the state if only the schema was loaded.
CREATE OR REPLACE FUNCTION spillway.outbox_lock() RETURNS spillway.outbox_state LANGUAGE plpgsql AS $$
DECLARE
  state spillway.outbox_state;
BEGIN
  PERFORM pg_advisory_xact_lock(8318271062007771000);
  SELECT * INTO state FROM spillway.outbox_state ORDER BY revision DESC LIMIT 1;
  IF NOT FOUND THEN
    INSERT INTO spillway.outbox_state SELECT 0, new_id, new_id FROM gen_random_uuid() new_id RETURNING * INTO state;
  END IF;
  RETURN state;
END $$;

-- Returns the pending batch or numbers a new one. batch_token is null if expected_token is outdated.
CREATE OR REPLACE FUNCTION spillway.outbox_take(expected_token text, skip text[], min_id bigint, max_rows integer, max_bytes integer,
  OUT batch_number bigint, OUT batch_token text, OUT ids bigint[], OUT retried boolean) LANGUAGE plpgsql AS $$
DECLARE
  state spillway.outbox_state = spillway.outbox_lock();
BEGIN
  batch_number = state.batch;
  retried = false;
  IF state.token <> expected_token THEN
    RETURN;
  END IF;
  batch_token = state.token;
  ids = state.pending;
  IF ids IS NOT NULL THEN
    -- The batch may be visible without having reached the standby. This commit waits until it has.
    UPDATE spillway.outbox_state SET revision = revision + 1 WHERE revision = state.revision;
    RETURN;
  END IF;

  SELECT array_agg(id) INTO ids FROM (
    SELECT id, sum(octet_length(body)) OVER (ORDER BY id + 0) - octet_length(body) AS bytes_before
    FROM spillway.outbox_rejected WHERE retry AND topic <> ALL (skip) ORDER BY id + 0 LIMIT max_rows
  ) oldest WHERE bytes_before < max_bytes;
  IF ids IS NOT NULL THEN
    WITH moved AS (DELETE FROM spillway.outbox_rejected WHERE id = ANY (ids) RETURNING *)
    INSERT INTO spillway.outbox SELECT id, enqueued_at, topic, body, key, headers, delay, deliver_at, dedup_id FROM moved;
    retried = true;
    min_id = least(min_id, (SELECT min(id) FROM unnest(ids) id));
  END IF;

  SELECT array_agg(id ORDER BY id) INTO ids FROM (
    SELECT id, sum(size) OVER (ORDER BY id) - size AS bytes_before FROM (
      SELECT id, octet_length(body) + octet_length(concat(key, headers)) AS size
      FROM spillway.outbox WHERE id >= min_id AND topic <> ALL (skip) ORDER BY id LIMIT max_rows
    ) sized
  ) oldest WHERE bytes_before < max_bytes;
  IF ids IS NOT NULL THEN
    UPDATE spillway.outbox_state
    SET revision = revision + 1, batch = batch + 1, previous_token = token, token = gen_random_uuid(), pending = ids
    WHERE revision = state.revision RETURNING batch, token INTO batch_number, batch_token;
  END IF;
END $$;

CREATE OR REPLACE FUNCTION spillway.outbox_finish(expected_token text, sent bigint[], rejected bigint[], codes text[], reasons text[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  state spillway.outbox_state = spillway.outbox_lock();
  released record;
BEGIN
  IF state.token <> expected_token OR state.pending IS NULL THEN
    RETURN;
  END IF;
  IF cardinality(rejected) > 0 THEN
    INSERT INTO spillway.outbox_rejected
    SELECT o.*, r.code, r.reason FROM unnest(rejected, codes, reasons) r (id, code, reason),
      LATERAL (SELECT * FROM spillway.outbox WHERE id = r.id LIMIT 1) o;
    -- The row that held a key may have been retried or discarded since the batch was read.
    UPDATE spillway.outbox_rejected r SET retry = true
    WHERE id = ANY (rejected) AND code = 'held' AND (
      SELECT earliest.retry FROM spillway.outbox_rejected earliest
      WHERE earliest.topic = r.topic AND earliest.key = r.key ORDER BY earliest.id + 0 LIMIT 1);
    FOR released IN
      SELECT DISTINCT topic, key FROM spillway.outbox_rejected r
      WHERE id = ANY (rejected) AND code = 'held' AND NOT retry AND (
        SELECT earliest.code = 'held' FROM spillway.outbox_rejected earliest
        WHERE earliest.topic = r.topic AND earliest.key = r.key ORDER BY earliest.id + 0 LIMIT 1)
    LOOP
      UPDATE spillway.outbox_rejected SET retry = true WHERE topic = released.topic AND key = released.key AND code = 'held';
    END LOOP;
  END IF;
  PERFORM spillway.outbox_order_names(sent, rejected);
  DELETE FROM spillway.outbox WHERE id = ANY (sent || rejected);
  UPDATE spillway.outbox_state SET revision = revision + 1, pending = NULL WHERE revision = state.revision;
END $$;

-- Retries or discards the selected rejected rows, and retries the other rows that are held for their keys.
CREATE OR REPLACE FUNCTION spillway.outbox_resolve(ids bigint[], of_topic text, discard boolean) RETURNS bigint LANGUAGE plpgsql
SET enable_seqscan = on SET enable_hashjoin = on SET enable_sort = on SET plan_cache_mode = force_custom_plan AS $$
DECLARE
  selected bigint;
BEGIN
  PERFORM spillway.outbox_lock();
  IF ids IS NOT NULL THEN
    UPDATE spillway.outbox_rejected SET retry = true WHERE code = 'held' AND NOT retry AND (topic, key) IN (
      SELECT topic, key FROM spillway.outbox_rejected WHERE id = ANY (ids) AND of_topic IN ('', topic));
  END IF;
  IF discard THEN
    DELETE FROM spillway.outbox_rejected WHERE (ids IS NULL OR id = ANY (ids)) AND of_topic IN ('', topic);
  ELSE
    UPDATE spillway.outbox_rejected SET retry = true WHERE (ids IS NULL OR id = ANY (ids)) AND of_topic IN ('', topic);
  END IF;
  GET DIAGNOSTICS selected = ROW_COUNT;
  RETURN selected;
END $$;

CREATE OR REPLACE FUNCTION spillway.outbox_set_stopped(expected_token text, reason text) RETURNS void LANGUAGE sql AS $$
  SELECT spillway.outbox_lock();
  UPDATE spillway.outbox_state SET revision = revision + 1, stopped = reason WHERE token = expected_token AND active_until <= now();
$$;

-- Records that a server with matching storage is running, so that no other server can stop the outbox.
CREATE OR REPLACE FUNCTION spillway.outbox_heartbeat(expected_token text, ttl interval) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  state spillway.outbox_state = spillway.outbox_lock();
BEGIN
  UPDATE spillway.outbox_state SET revision = revision + 1, stopped = '', active_until = clock_timestamp() + ttl
  WHERE revision = state.revision AND token = expected_token;
END $$;

-- Gives a stopped outbox a new ID, for which Spillway has no checkpoint yet.
CREATE OR REPLACE FUNCTION spillway.outbox_resume() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF (spillway.outbox_lock()).stopped = '' THEN
    RETURN false;
  END IF;
  UPDATE spillway.outbox_state
  SET revision = revision + 1, id = new_id, token = new_id, previous_token = '', batch = 0, pending = NULL, stopped = ''
  FROM gen_random_uuid() new_id;
  RETURN true;
END $$;

-- Lets a role drain and manage the outbox.
CREATE OR REPLACE FUNCTION spillway.grant_drain(role name) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE 'GRANT USAGE ON SCHEMA spillway TO ' || quote_ident(role);
  EXECUTE 'GRANT SELECT ON SEQUENCE spillway.outbox_id TO ' || quote_ident(role);
  EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON spillway.outbox, spillway.outbox_rejected, spillway.outbox_state TO '
    || quote_ident(role);
  EXECUTE 'GRANT EXECUTE ON FUNCTION spillway.outbox_version, spillway.outbox_lock, spillway.outbox_take, spillway.outbox_finish, '
    || 'spillway.outbox_resolve, spillway.outbox_set_stopped, spillway.outbox_heartbeat, spillway.outbox_resume TO ' || quote_ident(role);
  EXECUTE 'GRANT EXECUTE ON FUNCTION spillway.outbox_order_names TO ' || quote_ident(role);
END $$;

REVOKE ALL ON FUNCTION
  spillway.outbox_version, spillway.outbox_lock, spillway.outbox_take, spillway.outbox_finish, spillway.outbox_resolve,
  spillway.outbox_set_stopped, spillway.outbox_heartbeat, spillway.outbox_resume, spillway.grant_drain
FROM PUBLIC;

-- Create the outbox's ID now, so that every backup has it.
DO $$ BEGIN PERFORM spillway.outbox_lock(); END $$;
