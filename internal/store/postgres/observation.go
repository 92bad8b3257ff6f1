package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// observation is what one statement has read about a database, so all of it comes from one server behind a pooler too.
type observation struct {
	identity
	// recorded is the value of settingLocation, or zero.
	recorded location
	// loading is set while a dump or a logical subscription has not filled all tables, and empty if there are no records.
	loading, empty bool
	// rewritten is set if the table's file has rows that are older than the file. VACUUM FULL keeps such rows, and TRUNCATE does not.
	rewritten bool
	// serverTime was read between the local times sent and received.
	serverTime, sent, received time.Time
}

// reloadedSince reports whether the records were loaded anew since they were at an earlier location, if that is known.
func (o *observation) reloadedSince(earlier location) bool {
	return earlier.table != "" && (o.table != earlier.table || o.file != earlier.file && !o.rewritten)
}

const (
	// timelineSQL is the timeline that a primary writes to. Every promotion increases it. It is correct immediately after a
	// promotion, unlike pg_control_checkpoint. It fails on a standby, and on services that hide their write-ahead log.
	timelineSQL = `('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint`
	// startedSQL is the server's start time in microseconds.
	startedSQL = `(extract(epoch FROM date_trunc('second', pg_postmaster_start_time()))::bigint * 1000000
		+ extract(microseconds FROM pg_postmaster_start_time())::bigint % 1000000)`
	// fileSQL is location.file. It reads only the catalog cache, and takes no lock.
	fileSQL = `pg_relation_filepath('spillway.records')`

	recordsOID = `'spillway.records'::regclass::oid`
	tableOIDs  = `(SELECT to_regclass(name)::oid
		FROM unnest(ARRAY['spillway.settings', 'spillway.records', 'spillway.objects', 'spillway.chunks', 'spillway.unpublished']) name)`
	settingSQL = `SELECT encode(value, 'escape') FROM spillway.settings WHERE name = `
)

// The fields of observedRow, as arguments of json_build_object.
const (
	// basicFields are enough to notice a change.
	basicFields = `'Version', (` + settingSQL + `'schema_version'), 'Incarnation', (` + settingSQL + `'` + SettingIncarnation + `'),
		'Deployment', (SELECT encode(value, 'hex') FROM spillway.settings WHERE name = '` + settingDeployment + `'),
		'Clock', (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, 'ReadOnly', current_setting('transaction_read_only')::bool,
		'Started', ` + startedSQL + `, 'File', pg_relation_filepath(to_regclass('spillway.records'))`

	// detailFields are read only after a change. A dump adds each primary key after the rows of its table. The catalog rows
	// of the column ctid and of the TOAST table date the table and its file, because GRANT and the like leave them alone.
	detailFields = `, 'Table', (SELECT oid FROM pg_database WHERE datname = current_database()) || '/' || ` + recordsOID + `,
		'Database', current_database(),
		'Created', (SELECT xmin::text FROM pg_attribute WHERE attrelid = ` + recordsOID + ` AND attname = 'ctid'),
		'MajorVersion', current_setting('server_version_num')::int / 10000, 'Recorded', (` + settingSQL + `'` + settingLocation + `'),
		'Renewal', (` + settingSQL + `'` + settingRenewal + `'),
		'Loading', EXISTS (SELECT FROM pg_class c WHERE oid IN ` + tableOIDs + `
				AND NOT EXISTS (SELECT FROM pg_index WHERE indisprimary AND indrelid = c.oid))
			OR EXISTS (SELECT FROM pg_subscription_rel WHERE srrelid IN ` + tableOIDs + ` AND srsubstate NOT IN ('s', 'r')),
		'Empty', NOT EXISTS (SELECT FROM spillway.records),
		'Rewritten', (SELECT max(age(xmin)) FROM (SELECT xmin FROM spillway.records LIMIT 1000) AS sample)
			> (SELECT age(xmin) FROM pg_class WHERE oid = (SELECT reltoastrelid FROM pg_class WHERE oid = ` + recordsOID + `))`

	// A service or an administrator can withhold the functions of these two.
	timelineField = `, 'Timeline', ` + timelineSQL
	clusterField  = `, 'Cluster', (pg_control_system()).system_identifier::text`
)

type observedRow struct {
	Version, Incarnation, Deployment, File, Database, Table, Created, Recorded, Renewal, Cluster string
	Clock, Started                                                                               int64
	Timeline                                                                                     uint32
	MajorVersion                                                                                 int
	ReadOnly, Loading, Empty, Rewritten                                                          bool
}

// observeDetails is observe for all fields that the role may read.
func (db *DB) observeDetails(ctx context.Context, conn *pgconn.PgConn) (o *observation, err error) {
	for _, optional := range []string{timelineField + clusterField, timelineField, clusterField, ""} {
		if o, err = db.observe(ctx, conn, detailFields+optional); !isUnsupported(err) {
			break
		}
	}
	return o, err
}

// observe reads basicFields and moreFields. It returns an error unless the database accepts writes, and has this process's
// deployment and a schema that it understands.
func (db *DB) observe(ctx context.Context, conn *pgconn.PgConn, moreFields string) (*observation, error) {
	hadDeployment := db.deployment.Load() != nil // the statement may miss a value that is created while it runs
	sent := time.Now()
	results, err := conn.Exec(ctx, `SET LOCAL lock_timeout = '1s'; SELECT json_build_object(`+basicFields+moreFields+`)`).ReadAll()
	received := time.Now()
	if code := codeOf(err); code == codeUndefinedTable || code == codeUndefinedSchema {
		return nil, fmt.Errorf("%w: %w", errNoData, err)
	}
	if err != nil {
		return nil, err
	}
	var row observedRow
	if err := json.Unmarshal(results[len(results)-1].Rows[0][0], &row); err != nil {
		return nil, fmt.Errorf("parse the database's identity: %w", err)
	}
	if row.ReadOnly {
		return nil, errReadOnly
	}
	if err := verifyVersion(row.Version); err != nil {
		return nil, err
	}
	if row.Deployment != "" || hadDeployment {
		if err := db.expectDeployment(row.Deployment); err != nil {
			return nil, err
		}
	}
	o := &observation{
		identity: identity{
			run: primary.ID{Timeline: row.Timeline, Started: row.Started}, location: location{table: row.Table, file: row.File},
			database: row.Database, created: row.Created, cluster: row.Cluster, majorVersion: row.MajorVersion,
		},
		loading: row.Loading, empty: row.Empty, rewritten: row.Rewritten, serverTime: time.UnixMicro(row.Clock), sent: sent, received: received,
	}
	o.recorded.table, o.recorded.file, _ = strings.Cut(row.Recorded, " ")
	o.needsRenewal = row.Renewal == renewalDue || o.reloadedSince(o.recorded) && row.Renewal != o.setting()
	o.incarnation, err = db.parseIncarnation(row.Incarnation)
	return o, err
}

// parseIncarnation returns zero for data that was never restored. Only servers need the value, so damage stops no backup or repair.
func (db *DB) parseIncarnation(text string) (primary.Incarnation, error) {
	if text == "" || !db.serving {
		return 0, nil
	}
	value, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		return 0, &queue.Error{
			Op: "open PostgreSQL", Subject: db.name, Kind: queue.KindCorrupt,
			Message: "the setting " + SettingIncarnation + " is damaged: delete its row from " + db.Schema() +
				".settings, and restart PostgreSQL and all servers",
		}
	}
	return primary.Incarnation(value), nil
}

// isUnsupported reports whether the server does not offer a function to this role.
func isUnsupported(err error) bool {
	const notSupported, undefinedFunction, wrongState = "0A000", "42883", "55000"
	return slices.Contains([]string{notSupported, undefinedFunction, wrongState, codeNoPrivilege}, codeOf(err))
}
