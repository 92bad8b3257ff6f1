package cli

import (
	"bytes"
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestAsynchronousTriggerNamesItsFormatLevel(t *testing.T) {
	stores := teststore.New(t, teststore.Options{Running: true})
	stores.PutRecord(&record.Format{Level: 9})
	deps := system.Deps{Meta: stores.Meta, Blob: stores.Blob, IDs: stores.IDs, Clock: stores.Now}
	deps.Triggers.Check = func(context.Context, trigger.Config) error { return nil }
	server := httptest.NewServer(rest.New(system.New(deps), rest.Deps{}))
	defer server.Close()
	for _, step := range []struct {
		command string
		code    int
		want    string
	}{
		{"topic create videos", 0, ""},
		{"subscription create videos encode", 0, ""},
		{"trigger add videos encode --function f --mode sync", 0, "calls function f"},
		{"trigger add videos encode --function f --mode async --job-timeout 1h", 2, "--mode: needs format level 10, but the data has level 9; "},
	} {
		var out bytes.Buffer
		code := Main(Program{
			Args: append(strings.Fields(step.command), "--endpoint", server.URL), Stdout: &out, Stderr: &out,
			LookupEnv: func(string) (string, bool) { return "", false },
		})
		if code != step.code || !strings.Contains(out.String(), step.want) {
			t.Errorf("%s: exit code %d: %s", step.command, code, &out)
		}
	}
}
