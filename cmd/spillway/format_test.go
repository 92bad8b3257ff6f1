package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

// storedFormat implements "stored-format DIR [NUMBER]". It sets the format number of a data folder, or prints it.
func storedFormat(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 1 || len(args) > 2 {
		ts.Fatalf("usage: stored-format DIR [NUMBER]")
	}
	records, err := boltmeta.Open(filepath.Join(ts.MkAbs(args[0]), "meta.db"), boltmeta.Options{})
	ts.Check(err)
	defer func() { ts.Check(records.Close()) }()
	if len(args) == 2 {
		number, err := strconv.Atoi(args[1])
		ts.Check(err)
		ts.Check(meta.Commit(context.Background(), records, meta.Put{Record: &record.Format{Number: record.FormatNumber(number)}, Version: 1}))
		return
	}
	number, err := storeformat.Read(context.Background(), records)
	ts.Check(err)
	_, err = fmt.Fprintln(ts.Stdout(), number)
	ts.Check(err)
}
