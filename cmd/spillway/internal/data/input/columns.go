package input

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
)

// cell is a value of any format, in the notation that internal/lib/parquet describes. Every CSV cell is of kind Text.
type cell = parquet.Value

func textCell(text string) cell { return cell{Kind: parquet.Text, Text: text} }

// column is what a column or JSON field means for a message.
type column int

const (
	// columnIgnored describes the delivery of a message, or is the index of a data frame.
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
	// The following are in the Parquet files that Spillway writes, or in what consume and peek print.
	columnSize
	columnOffset
	columnSegment
	columnExpires
	columnReference
	columnError
	columnCount
)

// columns are the names of columnID to columnDedupID: those of an exported CSV file, and those that errors suggest.
func columns() []string {
	return []string{
		"id", "key", "key_base64", "body", "body_base64", "headers", "created_at", "visible_at", "expires_at", "delay", "ttl", "dedup_id",
	}
}

// normalize makes "Dedup ID", "dedup-id", "dedupId" and "DEDUP_ID" the same name.
func normalize(name string) string {
	return strings.Map(func(r rune) rune {
		if r == '_' || r == '-' {
			return -1
		}
		return r
	}, strings.ToLower(strings.Join(strings.Fields(name), "")))
}

// columnNamed finds the meaning of a name.
func columnNamed(name string) (_ column, known bool) {
	name = normalize(name)
	if i := slices.IndexFunc(columns(), func(c string) bool { return normalize(c) == name }); i >= 0 {
		return columnID + column(i), true
	}
	c, known := map[string]column{
		"created": columnCreatedAt, "visible": columnVisibleAt, "expires": columnExpires,
		"size": columnSize, "offset": columnOffset, "segment": columnSegment, "error": columnError,
		"delayedid": columnIgnored, "attempt": columnIgnored, "receipt": columnIgnored, "claimexpiresat": columnIgnored,
		"reference": columnReference,
	}[name]
	return c, known
}

// isIndexName recognizes the names that pandas, Polars and Dask give to row numbers.
func isIndexName(name string) bool {
	return name == "index" || name == "level_0" || name == "__null_dask_index__" ||
		strings.HasPrefix(name, "__index_level_") || strings.HasPrefix(name, "Unnamed: 0")
}

// findColumn finds the column that --key names: by its exact name, or else by its normalized one.
func findColumn(names []string, want string) (int, error) {
	found := slices.Index(names, want)
	if found >= 0 {
		return found, nil
	}
	for i, name := range names {
		if normalize(name) != normalize(strings.TrimPrefix(want, "$.")) {
			continue
		}
		if found >= 0 {
			return 0, fmt.Errorf("--key: %q matches the columns %q and %q; give the exact name", want, names[found], name)
		}
		found = i
	}
	if found < 0 {
		return 0, fmt.Errorf("--key: no column is named %q; there are %s", want, strings.Join(names, ", "))
	}
	return found, nil
}

// columnFault is the error of a value that its column cannot take. Check counts these by column.
type columnFault struct {
	// name is as in the file; typ is empty unless the format has types.
	name, typ string
	err       error
}

// Error names the column.
func (e *columnFault) Error() string {
	if e.typ != "" {
		return fmt.Sprintf("column %s of type %s: %v", e.name, e.typ, e.err)
	}
	return fmt.Sprintf("column %s: %v", e.name, e.err)
}

// Unwrap gives the cause.
func (e *columnFault) Unwrap() error { return e.err }

// unknownColumn is an error because the values of a misspelt column would be lost.
func unknownColumn(hint string) error {
	return fmt.Errorf("is not known: remove or rename it; messages have %s%s", strings.Join(columns(), ", "), hint)
}
