-- Gives the objects that an upgrade has added the owner and the grants of the existing ones. Nobody else may call the functions.
DO $$
DECLARE
  outbox_owner regrole = (SELECT relowner FROM pg_class WHERE oid = CAST('spillway.outbox' AS regclass));
  outbox_schema regnamespace = 'spillway';
  -- Everyone may call a new function, so a grant to PUBLIC was deliberate only if the other functions lack it.
  is_public boolean = NOT has_function_privilege('public', 'spillway.grant_enqueue(name)', 'EXECUTE')
    AND has_function_privilege('public', 'spillway.enqueue(text, bytea, text, jsonb, interval, timestamptz, text)', 'EXECUTE');
  object record;
BEGIN
  FOR object IN
    SELECT 'FUNCTION' AS kind, CAST(CAST(oid AS regprocedure) AS text) AS name, proowner AS owner FROM pg_proc
    WHERE pronamespace = outbox_schema AND proname ~ '^(outbox_.*|enqueue|replace|cancel|grant_enqueue|grant_drain)$'
    UNION ALL SELECT 'TABLE', 'spillway.' || quote_ident(relname), relowner FROM pg_class
    WHERE relnamespace = outbox_schema AND relname ~ '^outbox_' AND relkind IN ('r', 'S')
    UNION ALL SELECT 'DOMAIN', 'spillway.' || quote_ident(typname), typowner FROM pg_type
    WHERE typnamespace = outbox_schema AND typname ~ '^outbox_' AND typtype = 'd'
  LOOP
    IF object.owner <> outbox_owner THEN
      EXECUTE concat_ws(' ', 'ALTER', object.kind, object.name, 'OWNER TO', outbox_owner);
    END IF;
    IF object.kind = 'FUNCTION' THEN
      EXECUTE 'REVOKE ALL ON FUNCTION ' || object.name || ' FROM PUBLIC';
    END IF;
  END LOOP;

  PERFORM spillway.grant_enqueue('public') WHERE is_public;
  PERFORM spillway.grant_enqueue(rolname) FROM pg_roles WHERE oid <> outbox_owner AND oid IN (
    SELECT grantee FROM pg_proc, aclexplode(proacl) WHERE pronamespace = outbox_schema AND proname = 'enqueue' AND prosecdef);
  PERFORM spillway.grant_drain(rolname) FROM pg_roles WHERE oid <> outbox_owner AND oid IN (
    SELECT grantee FROM pg_proc, aclexplode(proacl) WHERE pronamespace = outbox_schema AND proname = 'outbox_take')
    AND has_table_privilege(oid, 'spillway.outbox', 'DELETE');
END $$;
