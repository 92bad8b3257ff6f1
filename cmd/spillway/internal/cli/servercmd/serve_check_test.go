package servercmd

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/local"
)

func TestCheckExpectsTheLatestFormatLevelOnlyOfANewTable(t *testing.T) {
	table := memmeta.New(t)
	read := func(_ context.Context, _ ServerOptions, read func(dryrun.Records) error) error { return read(table) }
	cfg := &serverConfig{flags: new(serveFlags), options: ServerOptions{
		Options: local.Options{Listen: "127.0.0.1:0", MaxBacklogBytes: 1 << 30},
		Shared:  &fleet.Storage{Table: "table"},
	}}
	env := &app.Env{Stderr: io.Discard}
	if err := checkServer(t.Context(), env, read, cfg); err != nil || len(table.All()) > 0 {
		t.Errorf("a new table: got %v and the records %v, want neither", err, table.All())
	}

	claim := record.BucketOwnership{ID: "0123456789abcdef"}
	if _, err := table.Apply(t.Context(), meta.Put{Record: claim.Record(), Version: 1}); err != nil {
		t.Fatal(err)
	}
	if err := checkServer(t.Context(), env, read, cfg); err == nil || !strings.Contains(err.Error(), "the data has level 1") {
		t.Errorf("a table that an older version has used: got %v, want an error about its level", err)
	}
}
