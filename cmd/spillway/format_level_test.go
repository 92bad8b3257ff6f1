package main

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// removeFormatLevel implements "remove-format-level DIR". It makes a data folder look like one of an older version.
func removeFormatLevel(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: remove-format-level DIR")
	}
	records, err := boltmeta.Open(filepath.Join(ts.MkAbs(args[0]), "meta.db"), boltmeta.Options{})
	ts.Check(err)
	_, err = records.Apply(context.Background(), meta.Delete{Key: record.FormatKey(), Kind: meta.KindFormat})
	ts.Check(errors.Join(err, records.Close()))
}
