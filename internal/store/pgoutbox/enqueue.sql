-- Validates and inserts a row for enqueue, replace or cancel.
--
-- A row of replace or cancel has its name in dedup_id, and the array [action, headers] in headers. A new column would make the
-- upgrade lock the table, and a server of version 1 would ignore it and send the row as a message. It cannot read the array.
CREATE OR REPLACE FUNCTION spillway.outbox_insert(action text, topic text, body bytea, key text, headers jsonb,
  delay interval, deliver_at timestamptz, dedup_id text)
RETURNS bigint LANGUAGE plpgsql AS $$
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
END $$;

CREATE OR REPLACE FUNCTION spillway.cancel(topic text, name text)
RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN spillway.outbox_insert('cancel', topic, '', NULL, NULL, NULL, NULL, name);
END $$;

CREATE OR REPLACE FUNCTION spillway.cancel(topic text, name numeric) RETURNS bigint LANGUAGE sql
AS 'SELECT spillway.cancel(topic, CAST(name AS text))';
CREATE OR REPLACE FUNCTION spillway.cancel(topic text, name uuid) RETURNS bigint LANGUAGE sql
AS 'SELECT spillway.cancel(topic, CAST(name AS text))';

-- Creates cancel(topic, name, key). A server that knows only version 2 would ignore the key, so it must refuse this outbox.
CREATE OR REPLACE FUNCTION spillway.cancel(topic text, name text, key text)
RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  RETURN spillway.outbox_insert('cancel', topic, '', key, NULL, NULL, NULL, name);
END $$;

DO $overloads$
DECLARE
  types record;
BEGIN
  FOR types IN SELECT * FROM unnest(ARRAY['text', 'numeric', 'uuid']) name, unnest(ARRAY['text', 'anycompatible']) key
    WHERE (name, key) <> ('text', 'text')
  LOOP
    EXECUTE 'CREATE OR REPLACE FUNCTION spillway.cancel(topic text, name ' || types.name || ', key ' || types.key
      || $$) RETURNS bigint LANGUAGE plpgsql AS $body$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.cancel: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.cancel(topic, CAST(name AS text), CAST(key AS text));
END $body$ $$;
  END LOOP;
END $overloads$;

-- Creates these functions for a body of type bytea, text, json or jsonb:
--
--   enqueue(topic, body, key, headers, delay, deliver_at, dedup_id)
--   replace(topic, name, body, key, headers, delay, deliver_at)
--
-- Each has three overloads, which are ranked so that no call is ambiguous. For an argument without a type, PostgreSQL prefers
-- text to all other types, but does not prefer jsonb to json. So the last overload has a domain as the type of its topic, and is
-- chosen only if no other one fits. replace has these overloads for a name of type text, numeric and uuid.
DO $overloads$
DECLARE
  action record;
  body record;
  overload record;
  definition text;
  as_owner text = $$SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
BEGIN
  RETURN spillway.outbox_insert('{action}', topic, {bytes}, key, headers, delay, deliver_at, {name});
END $body$ $$;
  converting text = $$AS $body$
BEGIN
  IF key IS NOT NULL AND pg_typeof(key) <> ALL (CAST('{text,varchar,bpchar,name,int2,int4,int8,numeric,uuid}' AS regtype[])) THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.{action}: key must be text, a number or a UUID';
  END IF;
  RETURN spillway.{action}(topic => CAST(topic AS text), body => body, key => CAST(key AS text), headers => CAST(headers AS jsonb),
    delay => delay, deliver_at => deliver_at, {name} => CAST({name} AS text));
END $body$ $$;
BEGIN
  IF to_regtype('spillway.outbox_topic_name') IS NULL THEN
    CREATE DOMAIN spillway.outbox_topic_name AS text;
  END IF;
  FOR action IN SELECT * FROM (VALUES
    ('enqueue', 'dedup_id', '', ', dedup_id text DEFAULT NULL', as_owner),
    ('replace', 'name', 'name text, ', '', as_owner),
    ('replace', 'name', 'name numeric, ', '', converting),
    ('replace', 'name', 'name uuid, ', '', converting)
  ) v (function_name, name_parameter, before_body, after_times, first_implementation) LOOP
    FOR body IN SELECT * FROM (VALUES
      ('bytea', 'body'),
      ('text', $$convert_to(body, 'UTF8')$$),
      ('json', $$convert_to(CAST(body AS text), 'UTF8')$$),
      ('jsonb', $$convert_to(CAST(body AS text), 'UTF8')$$)
    ) v (type_name, bytes) LOOP
      FOR overload IN SELECT * FROM (VALUES
        ('text', 'text DEFAULT NULL', 'jsonb', action.first_implementation),
        ('text', 'anycompatible', 'jsonb', converting),
        ('spillway.outbox_topic_name', 'anycompatible DEFAULT CAST(NULL AS text)', 'json', converting)
      ) v (topic, key, headers, implementation) LOOP
        definition = 'CREATE OR REPLACE FUNCTION spillway.{action}(topic ' || overload.topic || ', ' || action.before_body
          || 'body ' || body.type_name || ', key ' || overload.key || ', headers ' || overload.headers || ' DEFAULT NULL, '
          || 'delay interval DEFAULT NULL, deliver_at timestamptz DEFAULT NULL' || action.after_times
          || ') RETURNS bigint LANGUAGE plpgsql ' || overload.implementation;
        EXECUTE replace(replace(replace(definition, '{action}', action.function_name), '{name}', action.name_parameter), '{bytes}', body.bytes);
      END LOOP;
    END LOOP;
  END LOOP;
END $overloads$;

-- Lets a role call enqueue, replace and cancel. The role cannot read or change any rows.
CREATE OR REPLACE FUNCTION spillway.grant_enqueue(role name) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE 'GRANT USAGE ON SCHEMA spillway TO ' || quote_ident(role);
  EXECUTE 'GRANT EXECUTE ON FUNCTION ' || (
    SELECT string_agg(CAST(CAST(oid AS regprocedure) AS text), ', ') FROM pg_proc
    WHERE pronamespace = CAST('spillway' AS regnamespace) AND proname IN ('enqueue', 'replace', 'cancel')
  ) || ' TO ' || quote_ident(role);
END $$;
