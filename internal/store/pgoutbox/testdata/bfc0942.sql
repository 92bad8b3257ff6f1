SET check_function_bodies = false;
CREATE SCHEMA spillway;
CREATE DOMAIN spillway.outbox_topic_name AS text;
CREATE FUNCTION spillway.cancel(topic text, name text) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('cancel', topic, '', NULL, NULL, NULL, NULL, name);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body bytea, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body bytea, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('enqueue', topic, body, key, headers, delay, deliver_at, dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body json, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body json, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('enqueue', topic, convert_to(CAST(body AS text), 'UTF8'), key, headers, delay, deliver_at, dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body jsonb, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body jsonb, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('enqueue', topic, convert_to(CAST(body AS text), 'UTF8'), key, headers, delay, deliver_at, dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body text, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic text, body text, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('enqueue', topic, convert_to(body, 'UTF8'), key, headers, delay, deliver_at, dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic spillway.outbox_topic_name, body bytea, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic spillway.outbox_topic_name, body json, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic spillway.outbox_topic_name, body jsonb, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.enqueue(topic spillway.outbox_topic_name, body text, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone, dedup_id text DEFAULT NULL::text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.enqueue(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, dedup_id => dedup_id);
END $$;
CREATE FUNCTION spillway.grant_drain(role name) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
  EXECUTE 'GRANT USAGE ON SCHEMA spillway TO ' || quote_ident(role);
  EXECUTE 'GRANT SELECT ON SEQUENCE spillway.outbox_id TO ' || quote_ident(role);
  EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON spillway.outbox, spillway.outbox_rejected, spillway.outbox_state TO '
    || quote_ident(role);
  EXECUTE 'GRANT EXECUTE ON FUNCTION spillway.outbox_version, spillway.outbox_lock, spillway.outbox_take, spillway.outbox_finish, '
    || 'spillway.outbox_resolve, spillway.outbox_set_stopped, spillway.outbox_heartbeat, spillway.outbox_resume TO ' || quote_ident(role);
  EXECUTE 'GRANT EXECUTE ON FUNCTION spillway.outbox_order_names TO ' || quote_ident(role);
END $$;
CREATE FUNCTION spillway.grant_enqueue(role name) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
  EXECUTE 'GRANT USAGE ON SCHEMA spillway TO ' || quote_ident(role);
  EXECUTE 'GRANT EXECUTE ON FUNCTION ' || (
    SELECT string_agg(CAST(CAST(oid AS regprocedure) AS text), ', ') FROM pg_proc
    WHERE pronamespace = CAST('spillway' AS regnamespace) AND proname IN ('enqueue', 'replace', 'cancel')
  ) || ' TO ' || quote_ident(role);
END $$;
CREATE FUNCTION spillway.outbox_finish(expected_token text, sent bigint[], rejected bigint[], codes text[], reasons text[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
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
CREATE FUNCTION spillway.outbox_heartbeat(expected_token text, ttl interval) RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
  state spillway.outbox_state = spillway.outbox_lock();
BEGIN
  UPDATE spillway.outbox_state SET revision = revision + 1, stopped = '', active_until = clock_timestamp() + ttl
  WHERE revision = state.revision AND token = expected_token;
END $$;
CREATE FUNCTION spillway.outbox_insert(action text, topic text, body bytea, key text, headers jsonb, delay interval, deliver_at timestamp with time zone, dedup_id text) RETURNS bigint
    LANGUAGE plpgsql
    AS $_$
DECLARE
  row_id bigint;
  problem text = CASE
    WHEN topic IS NULL OR topic !~ '^[A-Za-z0-9_.-]+$' OR octet_length(topic) > 200
      THEN 'topic must be 1 to 200 letters, digits, dots, hyphens or underscores'
    WHEN body IS NULL THEN 'body must not be null'
    WHEN octet_length(body) > 8388608 THEN 'body must be at most 8 MiB'
    WHEN octet_length(key) > 1024 THEN 'key must be at most 1024 bytes'
    WHEN action <> 'enqueue' AND (dedup_id IS NULL OR octet_length(dedup_id) NOT BETWEEN 1 AND 128 OR dedup_id ~ '[\x01-\x1f\x7f]')
      THEN 'name must be 1 to 128 bytes without control characters'
  END;
BEGIN
  IF problem IS NULL AND num_nonnulls(headers, delay, deliver_at, dedup_id) > 0 THEN
    headers = nullif(headers, 'null');
    problem = CASE
      WHEN jsonb_typeof(headers) <> 'object' THEN 'headers must be a JSON object'
      WHEN jsonb_path_match(headers, 'strict $.*.type() != "string"') THEN 'headers must have only strings as values'
      WHEN octet_length(CAST(headers AS text)) > 131072 THEN 'headers must be at most 16 KiB' -- allows for JSON escapes
      WHEN delay IS NOT NULL AND deliver_at IS NOT NULL THEN 'delay cannot be combined with deliver_at'
      WHEN extract(epoch FROM delay) NOT BETWEEN 0 AND 366 * 86400 THEN 'delay must be between 0 and 366 days'
      WHEN NOT isfinite(deliver_at) OR deliver_at > now() + interval '366 days'
        THEN 'deliver_at must be finite and at most 366 days ahead'
      WHEN octet_length(dedup_id) > 128 THEN 'dedup_id must be at most 128 bytes'
    END;
    IF action <> 'enqueue' THEN
      headers = jsonb_build_array(action, headers);
    END IF;
  END IF;
  IF problem IS NOT NULL THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.' || action || ': ' || problem;
  END IF;
  -- The drain reads text as UTF-8, so one row that cannot be converted would fail every batch.
  IF getdatabaseencoding() <> 'UTF8' THEN
    PERFORM convert_to(concat_ws(' ', key, headers, dedup_id), 'UTF8');
  END IF;
  -- The ID is drawn inside the INSERT, because the drain relies on the table's lock being taken first.
  INSERT INTO spillway.outbox
  VALUES (nextval('spillway.outbox_id'), clock_timestamp(), topic, body, nullif(key, ''), headers, delay, deliver_at, dedup_id)
  RETURNING id INTO row_id;
  RETURN row_id;
END $_$;
CREATE TABLE spillway.outbox_state (
    revision bigint NOT NULL,
    id text NOT NULL,
    token text NOT NULL,
    previous_token text DEFAULT ''::text NOT NULL,
    batch bigint DEFAULT 0 NOT NULL,
    pending bigint[],
    stopped text DEFAULT ''::text NOT NULL,
    active_until timestamp with time zone DEFAULT '-infinity'::timestamp with time zone NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='1000', vacuum_truncate=off);
CREATE FUNCTION spillway.outbox_lock() RETURNS spillway.outbox_state
    LANGUAGE plpgsql
    AS $$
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
CREATE FUNCTION spillway.outbox_order_names(sent bigint[], rejected bigint[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
  superseded bigint[];
BEGIN
  PERFORM FROM spillway.outbox_rejected WHERE dedup_id IS NOT NULL ORDER BY topic, dedup_id LIMIT 1;
  IF NOT FOUND THEN
    RETURN;
  END IF;
  -- A rejected cancel counts too, so that retrying only the earlier row cannot bring the message back.
  SELECT array_agg(earlier.id) INTO superseded FROM (
    SELECT o.topic, o.dedup_id, max(o.id) AS id FROM unnest(sent || rejected) WITH ORDINALITY batch (id, n),
      LATERAL (SELECT * FROM spillway.outbox WHERE id = batch.id LIMIT 1) o
    WHERE o.headers ->> 0 = 'cancel' OR o.headers ->> 0 = 'replace' AND n <= cardinality(sent) GROUP BY o.topic, o.dedup_id
  ) newest, LATERAL (
    SELECT id FROM spillway.outbox_rejected WHERE topic = newest.topic AND dedup_id = newest.dedup_id AND id + 0 < newest.id OFFSET 0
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
CREATE FUNCTION spillway.outbox_release_name() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
  UPDATE spillway.outbox_rejected SET retry = true WHERE topic = OLD.topic AND dedup_id = OLD.dedup_id AND code = 'held_name' AND NOT retry;
  RETURN NULL;
END $$;
CREATE FUNCTION spillway.outbox_resolve(ids bigint[], of_topic text, discard boolean) RETURNS bigint
    LANGUAGE plpgsql
    SET enable_seqscan TO 'on'
    SET enable_hashjoin TO 'on'
    SET enable_sort TO 'on'
    SET plan_cache_mode TO 'force_custom_plan'
    AS $$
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
CREATE FUNCTION spillway.outbox_resume() RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF (spillway.outbox_lock()).stopped = '' THEN
    RETURN false;
  END IF;
  UPDATE spillway.outbox_state
  SET revision = revision + 1, id = new_id, token = new_id, previous_token = '', batch = 0, pending = NULL, stopped = ''
  FROM gen_random_uuid() new_id;
  RETURN true;
END $$;
CREATE FUNCTION spillway.outbox_set_stopped(expected_token text, reason text) RETURNS void
    LANGUAGE sql
    AS $$
  SELECT spillway.outbox_lock();
  UPDATE spillway.outbox_state SET revision = revision + 1, stopped = reason WHERE token = expected_token AND active_until <= now();
$$;
CREATE FUNCTION spillway.outbox_take(expected_token text, skip text[], min_id bigint, max_rows integer, max_bytes integer, OUT batch_number bigint, OUT batch_token text, OUT ids bigint[], OUT retried boolean) RETURNS record
    LANGUAGE plpgsql
    AS $$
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
    min_id = 0;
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
CREATE FUNCTION spillway.outbox_version() RETURNS integer
    LANGUAGE sql STABLE
    AS $$SELECT 2$$;
CREATE FUNCTION spillway.replace(topic text, name text, body bytea, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body bytea, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('replace', topic, body, key, headers, delay, deliver_at, name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body json, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body json, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('replace', topic, convert_to(CAST(body AS text), 'UTF8'), key, headers, delay, deliver_at, name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body jsonb, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body jsonb, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('replace', topic, convert_to(CAST(body AS text), 'UTF8'), key, headers, delay, deliver_at, name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body text, key anycompatible, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic text, name text, body text, key text DEFAULT NULL::text, headers jsonb DEFAULT NULL::jsonb, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'pg_catalog', 'pg_temp'
    AS $$
BEGIN
  RETURN spillway.outbox_insert('replace', topic, convert_to(body, 'UTF8'), key, headers, delay, deliver_at, name);
END $$;
CREATE FUNCTION spillway.replace(topic spillway.outbox_topic_name, name text, body bytea, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic spillway.outbox_topic_name, name text, body json, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic spillway.outbox_topic_name, name text, body jsonb, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE FUNCTION spillway.replace(topic spillway.outbox_topic_name, name text, body text, key anycompatible DEFAULT NULL::text, headers json DEFAULT NULL::json, delay interval DEFAULT NULL::interval, deliver_at timestamp with time zone DEFAULT NULL::timestamp with time zone) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.replace: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.replace(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, name => name);
END $$;
CREATE TABLE spillway.outbox (
    id bigint NOT NULL,
    enqueued_at timestamp with time zone NOT NULL,
    topic text NOT NULL,
    body bytea NOT NULL,
    key text,
    headers jsonb,
    delay interval,
    deliver_at timestamp with time zone,
    dedup_id text
)
WITH (autovacuum_vacuum_scale_factor='0', autovacuum_vacuum_threshold='10000', autovacuum_vacuum_cost_delay='0', vacuum_index_cleanup='on', vacuum_truncate=off);
CREATE SEQUENCE spillway.outbox_id
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE spillway.outbox_rejected (
    id bigint CONSTRAINT outbox_id_not_null NOT NULL,
    enqueued_at timestamp with time zone CONSTRAINT outbox_enqueued_at_not_null NOT NULL,
    topic text CONSTRAINT outbox_topic_not_null NOT NULL,
    body bytea CONSTRAINT outbox_body_not_null NOT NULL,
    key text,
    headers jsonb,
    delay interval,
    deliver_at timestamp with time zone,
    dedup_id text,
    code text NOT NULL,
    reason text NOT NULL,
    retry boolean DEFAULT false NOT NULL,
    rejected_at timestamp with time zone DEFAULT now() NOT NULL
);
INSERT INTO spillway.outbox VALUES (6, '2026-12-30 23:45:55.829119+00', 't', '\x6e756d6265726564', 'a', '{"kind": "new"}', '00:01:30', NULL, 'd1');
INSERT INTO spillway.outbox VALUES (7, '2026-12-30 23:45:55.835856+00', 't', '\x77616974696e67', NULL, NULL, NULL, '2027-01-15 08:00:00+00', NULL);
INSERT INTO spillway.outbox_rejected VALUES (1, '2026-12-30 23:45:55.76734+00', 'missing', '\x72656a6563746564', 'k', NULL, NULL, NULL, NULL, 'topic_not_found', 'the topic does not exist', false, '2026-12-30 23:45:55.811623+00');
INSERT INTO spillway.outbox_rejected VALUES (2, '2026-12-30 23:45:55.767702+00', 'missing', '\x68656c64', 'k', NULL, NULL, NULL, NULL, 'held', 'an earlier row is rejected', false, '2026-12-30 23:45:55.811623+00');
INSERT INTO spillway.outbox_rejected VALUES (3, '2026-12-30 23:45:55.784028+00', 'missing', '\x7265706c61636564', NULL, '["replace", {"kind": "old"}]', NULL, NULL, 'n', 'topic_not_found', 'the topic does not exist', false, '2026-12-30 23:45:55.811623+00');
INSERT INTO spillway.outbox_rejected VALUES (4, '2026-12-30 23:45:55.7841+00', 'missing', '\x6e616d652068656c64', NULL, NULL, NULL, NULL, 'n', 'held_name', 'an earlier row is rejected', false, '2026-12-30 23:45:55.811623+00');
INSERT INTO spillway.outbox_rejected VALUES (5, '2026-12-30 23:45:55.784185+00', 'missing', '\x', NULL, '["cancel", null]', NULL, NULL, 'c', 'topic_not_found', 'the topic does not exist', false, '2026-12-30 23:45:55.811623+00');
INSERT INTO spillway.outbox_state VALUES (3, '4f05bf0a-841e-407f-bf74-bcc220ddd76b', '1d9bdd02-1067-4e7e-a6cf-ad4fd3af7933', '7989075d-aeac-410b-88a4-1bf7741e886c', 2, '{6}', '', '-infinity');
SELECT pg_catalog.setval('spillway.outbox_id', 7, true);
ALTER TABLE ONLY spillway.outbox
    ADD CONSTRAINT outbox_pkey PRIMARY KEY (id);
ALTER TABLE ONLY spillway.outbox_rejected
    ADD CONSTRAINT outbox_rejected_pkey PRIMARY KEY (id);
ALTER TABLE ONLY spillway.outbox_state
    ADD CONSTRAINT outbox_state_pkey PRIMARY KEY (revision);
CREATE INDEX outbox_rejected_key ON spillway.outbox_rejected USING btree (topic, key, ((id + 0))) WHERE (key IS NOT NULL);
CREATE INDEX outbox_rejected_name ON spillway.outbox_rejected USING btree (topic, dedup_id, ((id + 0))) WHERE (dedup_id IS NOT NULL);
CREATE INDEX outbox_rejected_name_holder ON spillway.outbox_rejected USING btree (topic, dedup_id, ((id + 0))) WHERE ((jsonb_typeof(headers) = 'array'::text) OR (code = 'held_name'::text));
CREATE INDEX outbox_rejected_retry ON spillway.outbox_rejected USING btree (((id + 0))) WHERE retry;
CREATE TRIGGER outbox_release_name AFTER DELETE ON spillway.outbox_rejected FOR EACH ROW WHEN ((jsonb_typeof(old.headers) = 'array'::text)) EXECUTE FUNCTION spillway.outbox_release_name();
