package input

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cell is a value from any input format, represented as in internal/lib/parquet. Every CSV cell is of kind Text.
type cell = parquet.Value

func textCell(text string) cell { return cell{Kind: parquet.Text, Text: text} }

// column identifies the message field that a table column or JSON field maps to.
type column int

const (
	// columnIgnored stands for delivery metadata and for the index of a data frame.
	columnIgnored column = iota
	columnID
	columnKey
	columnKeyBase64
	columnBody
	columnBodyBase64
	columnHeaders
	columnCreatedAt
	columnVisibleAt
	columnExpiresAt
	columnDelay
	columnTTL
	columnDedupID
	// The remaining columns appear in Spillway's Parquet files or in the output of consume and peek.
	columnSize
	columnOffset
	columnSegment
	columnExpires
	columnDelayedID
	columnReference
	columnError
	columnTruncated
	// columnIsNamed appears in the responses of the API.
	columnIsNamed
	columnCount
)

// columns returns the names of columnID through columnDedupID. CSV exports use them, and error messages suggest them.
func columns() []string {
	return []string{
		"id", "key", "key_base64", "body", "body_base64", "headers", "created_at", "visible_at", "expires_at", "delay", "ttl", "dedup_id",
	}
}

// normalize maps "Dedup ID", "dedup-id", "dedupId" and "DEDUP_ID" to the same name.
func normalize(name string) string {
	return strings.Map(func(r rune) rune {
		if r == '_' || r == '-' {
			return -1
		}
		return r
	}, strings.ToLower(strings.Join(strings.Fields(name), "")))
}

// columnNamed returns the column that a name refers to.
func columnNamed(name string) (_ column, known bool) {
	name = normalize(name)
	if i := slices.IndexFunc(columns(), func(c string) bool { return normalize(c) == name }); i >= 0 {
		return columnID + column(i), true
	}
	c, known := map[string]column{
		"created": columnCreatedAt, "visible": columnVisibleAt, "deliverat": columnVisibleAt, "expires": columnExpires,
		"size": columnSize, "offset": columnOffset, "segment": columnSegment, "error": columnError,
		"delayedid": columnDelayedID, "attempt": columnIgnored, "receipt": columnIgnored, "claimexpiresat": columnIgnored,
		"reference": columnReference, "truncated": columnTruncated, "named": columnIsNamed,
		"lastattempt": columnIgnored, "runalone": columnIgnored, "sqsmessageid": columnIgnored,
	}[name]
	return c, known
}

// isIndexName reports whether pandas, Polars or Dask uses name for row numbers.
func isIndexName(name string) bool {
	return name == "index" || name == "level_0" || name == "__null_dask_index__" ||
		strings.HasPrefix(name, "__index_level_") || strings.HasPrefix(name, "Unnamed: 0")
}

// selection says where the body and the key are in a row of CSV or ParquetRows.
type selection struct {
	// body and key are column indexes, or -1.
	body, key int
	// keyPath, if not nil, extracts the key from the body.
	keyPath *queue.KeyRule
}

func selectColumns(names []string, o Options) (s selection, err error) {
	s = selection{body: -1, key: -1}
	if o.BodyColumn != "" {
		if s.body, err = findColumn(names, "--body-column", o.BodyColumn); err != nil {
			return s, err
		}
	}
	isFlat := o.Format == CSV && s.body < 0 // a path can then only name a column
	switch {
	case strings.HasPrefix(o.Key, "$") && !isFlat && !slices.Contains(names, o.Key):
		s.keyPath = new(queue.KeyRule)
		*s.keyPath, err = keyOfJSON(o.Key)
	case o.Key != "":
		s.key, err = findColumn(names, "--key", o.Key)
	}
	return s, err
}

// keyInBody returns the value at keyPath, or nil if there is none.
func (s selection) keyInBody(body []byte) []byte {
	if s.keyPath == nil {
		return nil
	}
	key, _ := s.keyPath.Key(body, nil)
	return key
}

// findColumn returns the index of the column that a flag names. An exact match takes precedence over a normalized one.
func findColumn(names []string, flag, want string) (int, error) {
	found := slices.Index(names, want)
	if found >= 0 {
		return found, nil
	}
	for i, name := range names {
		if normalize(name) != normalize(strings.TrimPrefix(want, "$.")) {
			continue
		}
		if found >= 0 {
			return 0, fmt.Errorf("%s: %q matches the columns %q and %q; use the exact name", flag, want, names[found], name)
		}
		found = i
	}
	if found < 0 {
		return 0, fmt.Errorf("%s: no column is named %q; there are %s", flag, want, strings.Join(names, ", "))
	}
	return found, nil
}

// invalidValueError is the error for a value that is invalid for its column. Check counts these errors per column.
type invalidValueError struct {
	// name is spelled as in the file. typ is empty unless the format is typed.
	name, typ string
	err       error
}

// Error returns the message, prefixed with the column name.
func (e *invalidValueError) Error() string {
	if e.typ != "" {
		return fmt.Sprintf("column %s of type %s: %v", e.name, e.typ, e.err)
	}
	return fmt.Sprintf("column %s: %v", e.name, e.err)
}

// Unwrap returns the underlying error.
func (e *invalidValueError) Unwrap() error { return e.err }

// unknownColumn returns the error for an unknown column. Ignoring it would silently lose the values of a misspelled
// one.
func unknownColumn(hint string) error {
	return fmt.Errorf("is unknown: remove or rename it; the valid columns are %s%s", strings.Join(columns(), ", "), hint)
}
