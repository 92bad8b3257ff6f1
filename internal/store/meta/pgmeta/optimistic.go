package pgmeta

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/store/postgres"
)

// commitOptimistically evaluates requests against the cached rows, and commits with one statement if the database still
// has those rows. It returns the number of requests that the statement includes. If that is 0,
// nothing has changed, and the batch must lock its rows.
func (b *batch) commitOptimistically(ctx context.Context, tx *postgres.Tx, requests []*request) (int, error) {
	if allBlind(requests) {
		return 0, nil
	}
	for key, sl := range b.slots {
		if sl.cached.contended() {
			return 0, nil
		}
		if sl.cached.frame != nil {
			sl.load(key, sl.cached.frame)
		}
	}
	n := b.evaluate(requests)
	// A failed condition often means that the cache is outdated or lacks the row.
	if slices.ContainsFunc(requests[:n], func(r *request) bool { return r.err != nil }) {
		return 0, nil
	}
	var expected []row
	for _, sl := range b.slots {
		if sl.exists {
			expected = append(expected, row{key: sl.key, frame: sl.stored})
		} else if sl.item == nil {
			return 0, nil // one statement cannot hold an absent key by inserting and deleting it
		}
	}
	c := b.changes()
	if c.empty() {
		return 0, nil
	}
	sql, args := conditionalWrite(expected, c)
	written, err := tx.CommitStatement(ctx, sql, args...)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == codeDivisionByZero {
		return 0, nil
	}
	if err == nil && !written {
		return 0, nil
	}
	return n, err
}

// conditionalWrite returns a statement that makes the changes and returns a row, provided that the expected rows have
// their frames and the rows to insert are absent. Otherwise it changes nothing and returns no row.
//
// The condition compares whole frames, because a frame is all that an op sees. So it does not matter whether a row was
// changed and changed back, or moved by a rewrite of the table.
func conditionalWrite(expected []row, c changes) (sql string, args []any) {
	var parts statementParts
	keys, _, frames := columns(expected)
	args = append(args, keys, frames)
	for part, rows := range [...][]row{partInsert: c.inserts, partPayloads: c.payloads, partUpdate: c.updates} {
		if len(rows) > 0 {
			parts |= 1 << part
			keys, expires, frames := columns(rows)
			args = append(args, keys, expires, frames)
		}
	}
	if len(c.deletes) > 0 {
		parts |= 1 << partDelete
		args = append(args, c.deletes)
	}
	if parts == 1<<partUpdate && len(expected) == 1 {
		r := c.updates[0]
		return compareAndSwapSQL, []any{r.key, expected[0].frame, int64(r.expires), r.frame}
	}
	return conditionalSQL[parts], args
}

// compareAndSwapSQL is the conditional write of a single row, which needs no separate lock.
const compareAndSwapSQL = `UPDATE spillway.records SET expires = nullif($3::bigint, 0), frame = $4
	WHERE ctid = (SELECT ctid` + byKey + `) AND frame = $2 RETURNING true`

// statementParts is the set of the kinds of changes that a statement makes. Each set has its own statement, because
// PostgreSQL takes time to start a part even if that has no rows.
type statementParts uint

const (
	partInsert = iota
	partPayloads
	partUpdate
	partDelete
	partCount
)

func (p statementParts) has(part int) bool { return p&(1<<part) != 0 }

var conditionalSQL = func() (statements [1 << partCount]string) {
	for parts := range statementParts(len(statements)) {
		statements[parts] = buildConditionalSQL(parts)
	}
	return statements
}()

// In the parts of a conditional write, %[1]d, %[2]d and %[3]d number the parameters for keys, expiry times and frames.
const (
	// verifySQL locks the expected rows in the order of their keys, and returns a row only if all have their frames.
	verifySQL = `SELECT array_agg(ctid) AS ctids FROM unnest($1::bytea[], $2::bytea[]) AS cached (wanted, expected),
		LATERAL (SELECT ctid FROM spillway.records WHERE key >= wanted AND key <= wanted AND frame = expected
			ORDER BY key DESC LIMIT 1 FOR UPDATE) AS found
		HAVING count(*) = cardinality($1)`
	// verifyAbsentSQL avoids the error of a duplicate key, except for a concurrent insert.
	verifyAbsentSQL = ` AND NOT EXISTS (SELECT FROM spillway.records WHERE key = ANY($3::bytea[]))`

	insertVerifiedSQL = `INSERT INTO spillway.records (key, expires, frame)
		SELECT unnest($%[1]d::bytea[]), nullif(unnest($%[2]d::bigint[]), 0), unnest($%[3]d::bytea[]) FROM verified`
	whereVerified     = ` WHERE ctid = ANY((SELECT ctids FROM verified)::tid[]) AND array_position($%[1]d::bytea[], key) > 0`
	updateVerifiedSQL = `UPDATE spillway.records SET expires = nullif(($%[2]d::bigint[])[array_position($%[1]d::bytea[], key)], 0),
		frame = ($%[3]d::bytea[])[array_position($%[1]d::bytea[], key)]` + whereVerified
	deleteVerifiedSQL = `DELETE FROM spillway.records` + whereVerified

	codeDivisionByZero = "22012"
)

// buildConditionalSQL joins the parts of a statement. The final SELECT runs them in the order that prevents deadlocks.
//
// If a concurrent transaction rewrites a row with the same frame, verifySQL locks a version that the statement's snapshot
// does not include, so an update or a deletion misses it. A division by zero then prevents the commit.
func buildConditionalSQL(parts statementParts) string {
	verify := verifySQL
	if parts.has(partInsert) {
		verify += verifyAbsentSQL
	}
	queries := []string{"verified AS MATERIALIZED (" + verify + ")"}
	var results []string
	parameter := 3
	for part, sql := range [...]string{
		partInsert: insertVerifiedSQL, partPayloads: insertVerifiedSQL + ` ON CONFLICT DO NOTHING`,
		partUpdate: updateVerifiedSQL, partDelete: deleteVerifiedSQL,
	} {
		if !parts.has(part) {
			continue
		}
		queries = append(queries, fmt.Sprintf("part%[4]d AS ("+sql+" RETURNING true)", parameter, parameter+1, parameter+2, part))
		result := fmt.Sprintf("(SELECT count(*) FROM part%d)", part)
		if part == partUpdate || part == partDelete {
			result = fmt.Sprintf("1 / (%s = cardinality($%d))::int", result, parameter)
		}
		results = append(results, result)
		parameter += 3
	}
	return "WITH " + strings.Join(queries, ",\n") + "\nSELECT " + strings.Join(results, ", ") + " FROM verified WHERE true"
}
