-- The Spillway outbox, version 3. Run this in one transaction. It upgrades an earlier version, and is safe to run again.

DO $$
BEGIN
  PERFORM pg_advisory_xact_lock(8318264426150453625); -- "spillway" in ASCII, as when the storage creates its tables
  PERFORM pg_advisory_xact_lock(8318271062007771000); -- the lock of outbox_lock, which must precede those on the tables
  IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'spillway') THEN
    CREATE SCHEMA spillway;
  ELSIF to_regprocedure('spillway.outbox_version()') IS NOT NULL THEN
    IF spillway.outbox_version() > 3 THEN
      RAISE 'a newer version of the Spillway outbox is installed';
    END IF;
  END IF;
END $$;

CREATE OR REPLACE FUNCTION spillway.outbox_version() RETURNS integer LANGUAGE sql STABLE AS 'SELECT 3';

-- Rows that wait to be sent. Vacuum must not truncate the table, because its lock would make enqueue wait.
CREATE SEQUENCE IF NOT EXISTS spillway.outbox_id;
CREATE TABLE IF NOT EXISTS spillway.outbox (
  id bigint PRIMARY KEY,
  enqueued_at timestamptz NOT NULL,
  topic text NOT NULL,
  body bytea NOT NULL,
  key text,
  headers jsonb,
  delay interval,
  deliver_at timestamptz,
  dedup_id text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_cost_delay = 0,
  vacuum_index_cleanup = on, vacuum_truncate = off);

-- Rows that cannot be sent. The drain moves a row back when retry is set.
CREATE TABLE IF NOT EXISTS spillway.outbox_rejected (
  LIKE spillway.outbox,
  code text NOT NULL,
  reason text NOT NULL,
  retry boolean NOT NULL DEFAULT false,
  rejected_at timestamptz NOT NULL DEFAULT now(),
  PRIMARY KEY (id)
);
-- Queries order by id + 0 to select these indexes. Otherwise a plan for a small table may scan the primary key instead.
CREATE INDEX IF NOT EXISTS outbox_rejected_key ON spillway.outbox_rejected (topic, key, (id + 0)) WHERE key IS NOT NULL;
CREATE INDEX IF NOT EXISTS outbox_rejected_retry ON spillway.outbox_rejected ((id + 0)) WHERE retry;

-- One row, which describes the newest batch. Every update raises the revision, so the end of the index leads to the live
-- version of the row, however many dead ones a long transaction retains.
CREATE TABLE IF NOT EXISTS spillway.outbox_state (
  revision bigint PRIMARY KEY,
  id text NOT NULL,
  token text NOT NULL,
  previous_token text NOT NULL DEFAULT '',
  batch bigint NOT NULL DEFAULT 0,
  pending bigint[],
  stopped text NOT NULL DEFAULT '',
  active_until timestamptz NOT NULL DEFAULT '-infinity'
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = off);
