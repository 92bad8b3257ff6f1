CREATE OR REPLACE FUNCTION spillway.enqueue(topic text, body bytea, key text DEFAULT NULL, headers jsonb DEFAULT NULL,
  delay interval DEFAULT NULL, deliver_at timestamptz DEFAULT NULL, dedup_id text DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  row_id bigint;
  problem text = CASE
    WHEN topic IS NULL OR topic !~ '^[A-Za-z0-9_.-]+$' OR octet_length(topic) > 200
      THEN 'topic must be 1 to 200 letters, digits, dots, hyphens or underscores'
    WHEN body IS NULL THEN 'body must not be null'
    WHEN octet_length(body) > 8388608 THEN 'body must be at most 8 MiB'
    WHEN octet_length(key) > 1024 THEN 'key must be at most 1024 bytes'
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
  END IF;
  IF problem IS NOT NULL THEN
    RAISE invalid_parameter_value USING MESSAGE = 'spillway.enqueue: ' || problem;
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

-- PostgreSQL prefers text for a body without a type.
CREATE OR REPLACE FUNCTION spillway.enqueue(topic text, body text, key text DEFAULT NULL, headers jsonb DEFAULT NULL,
  delay interval DEFAULT NULL, deliver_at timestamptz DEFAULT NULL, dedup_id text DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  RETURN spillway.enqueue(topic, pg_catalog.convert_to(body, 'UTF8'), key, headers, delay, deliver_at, dedup_id);
END $$;

CREATE OR REPLACE FUNCTION spillway.enqueue(topic text, body json, key text DEFAULT NULL, headers jsonb DEFAULT NULL,
  delay interval DEFAULT NULL, deliver_at timestamptz DEFAULT NULL, dedup_id text DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  RETURN spillway.enqueue(topic, pg_catalog.convert_to(CAST(body AS text), 'UTF8'), key, headers, delay, deliver_at, dedup_id);
END $$;

CREATE OR REPLACE FUNCTION spillway.enqueue(topic text, body jsonb, key text DEFAULT NULL, headers jsonb DEFAULT NULL,
  delay interval DEFAULT NULL, deliver_at timestamptz DEFAULT NULL, dedup_id text DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  RETURN spillway.enqueue(topic, pg_catalog.convert_to(CAST(body AS text), 'UTF8'), key, headers, delay, deliver_at, dedup_id);
END $$;

-- Lets a role call enqueue. The role cannot read or change any rows.
CREATE OR REPLACE FUNCTION spillway.grant_enqueue(role name) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  body_type text;
BEGIN
  EXECUTE 'GRANT USAGE ON SCHEMA spillway TO ' || quote_ident(role);
  FOREACH body_type IN ARRAY ARRAY['bytea', 'text', 'json', 'jsonb'] LOOP
    EXECUTE 'GRANT EXECUTE ON FUNCTION spillway.enqueue(text, ' || body_type || ', text, jsonb, interval, timestamptz, text) TO '
      || quote_ident(role);
  END LOOP;
END $$;

REVOKE ALL ON FUNCTION
  spillway.enqueue(text, bytea, text, jsonb, interval, timestamptz, text),
  spillway.enqueue(text, text, text, jsonb, interval, timestamptz, text),
  spillway.enqueue(text, json, text, jsonb, interval, timestamptz, text),
  spillway.enqueue(text, jsonb, text, jsonb, interval, timestamptz, text),
  spillway.grant_enqueue
FROM PUBLIC;
