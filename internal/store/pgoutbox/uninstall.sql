-- Removes the Spillway outbox, unless it has unsent rows. Spillway's storage in the same schema is left alone.
DO $$
DECLARE
  outbox_schema regnamespace;
  table_name text;
  statement text;
BEGIN
  PERFORM pg_advisory_xact_lock(8318264426150453625); -- the locks of the installation
  PERFORM pg_advisory_xact_lock(8318271062007771000);
  IF to_regclass('spillway.outbox') IS NULL THEN
    RETURN;
  END IF;
  IF spillway.outbox_version() > 3 THEN
    RAISE 'a newer version of the Spillway outbox is installed';
  END IF;
  outbox_schema = 'spillway';

  FOREACH table_name IN ARRAY ARRAY['spillway.outbox', 'spillway.outbox_rejected'] LOOP
    BEGIN
      -- Unlike a query, this waits for running transactions and sees their rows at every isolation level.
      EXECUTE 'ALTER TABLE ' || table_name || ' ADD CHECK (false)';
    EXCEPTION WHEN check_violation THEN
      RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot remove the Spillway outbox: ' || table_name
        || ' has unsent rows; let a server send them, or discard them with DELETE FROM ' || table_name;
    END;
  END LOOP;

  -- Without CASCADE, an object of the application that depends on the outbox causes an error and is not lost.
  DROP TRIGGER IF EXISTS outbox_release_name ON spillway.outbox_rejected;
  FOR statement IN
    SELECT sql FROM (
      SELECT 1 AS step, 'DROP FUNCTION ' || CAST(CAST(oid AS regprocedure) AS text) AS sql FROM pg_proc
      WHERE pronamespace = outbox_schema AND proname ~ '^(outbox_.*|enqueue|replace|cancel|grant_enqueue|grant_drain)$'
      UNION ALL SELECT 2, 'DROP TABLE spillway.' || quote_ident(relname) FROM pg_class
      WHERE relnamespace = outbox_schema AND relname ~ '^outbox($|_)' AND relkind = 'r'
    ) objects ORDER BY step
  LOOP
    EXECUTE statement;
  END LOOP;
  DROP SEQUENCE spillway.outbox_id;
  DROP DOMAIN IF EXISTS spillway.outbox_topic_name;

  -- A role that could not create the schema again keeps it for the next installation.
  IF has_database_privilege(current_database(), 'CREATE') THEN
    BEGIN
      DROP SCHEMA spillway;
    EXCEPTION WHEN dependent_objects_still_exist OR insufficient_privilege THEN
      NULL;
    END;
  END IF;
END $$;
