package server

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func (w *fixture) wantResponse(path, part string, want bool) {
	w.t.Helper()
	if got := w.do("GET", path, ""); strings.Contains(got, part) != want {
		w.t.Errorf("GET %s: got %s, want it to contain %q: %t", path, got, part, want)
	}
}

func TestClosedGateIsAProblemUntilTheTakeover(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		stores := teststore.New(t, teststore.Options{RealTime: true})
		owner := func(table string) *bucketowner.Stores {
			return &bucketowner.Stores{Meta: stores.Meta, Blob: stores.Blob, Clock: time.Now, Table: table, Bucket: "bodies"}
		}
		stores.Must(record.InitFormatLevel(t.Context(), stores.Meta, stores.IDs))
		stores.Must(owner("live").Gate().Maintain(t.Context()))
		s, err := Start(t.Context(), Options{
			Meta: stores.Meta, Blob: stores.Blob, Owner: owner("copy"), Profile: system.AWSProcess(), Listener: make(idleListener),
			Config: Config{Access: Access{Listen: "127.0.0.1:0"}},
		})
		stores.Must(err)
		defer func() { _ = s.Close(context.Background()) }()
		w := &fixture{Server: s, t: t}
		time.Sleep(time.Minute)
		synctest.Wait()

		w.wantProblems("code=gate_closed,component=gate,severity=error")
		w.wantResponse("/v1/overview", `"command":"spillway takeover --aws --table copy --bucket bodies"`, true)
		w.wantResponse("/v1/overview?topic=orders", "gate_closed", false)
		w.wantResponse("/v1/servers", `"deletion_gate":"closed"`, true)

		stores.Must(owner("copy").Gate().TakeOver(t.Context()))
		time.Sleep(3 * time.Minute)
		w.wantProblems()
		w.wantResponse("/v1/overview", "gate_", false)
		w.wantResponse("/v1/servers", `"deletion_gate":"open"`, true)
	})
}

func TestStorageWithoutABucketHasNoGate(t *testing.T) {
	withServer(t, false, func(_ *testing.T, w *fixture) {
		w.wantResponse("/v1/servers", "deletion_gate", false)
	})
}
