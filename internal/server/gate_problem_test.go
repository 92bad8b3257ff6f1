package server

import (
	"context"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func (w *fixture) wantResponse(path, part string, want bool) {
	w.t.Helper()
	if got := w.do("GET", path, ""); strings.Contains(got, part) != want {
		w.t.Errorf("GET %s: got %s, want it to contain %q: %t", path, got, part, want)
	}
}

// withCopy runs a server on the table "copy", whose bucket belongs to another table. gate is that of the copy.
func withCopy(t *testing.T, tokens []rest.Token, test func(w *fixture, gate *bucketowner.Gate)) {
	faketime.Test(t, func(t *testing.T) {
		stores := teststore.New(t, teststore.Options{RealTime: true})
		owner := func(table string) *bucketowner.Stores {
			return &bucketowner.Stores{Meta: stores.Meta, Blob: stores.Blob, Clock: time.Now, Table: table, Bucket: "bodies"}
		}
		stores.Must(owner("live").Gate().Maintain(t.Context()))
		s, err := Start(t.Context(), Options{
			Meta: stores.Meta, Blob: stores.Blob, Owner: owner("copy"), Profile: system.AWSProcess(), Listener: make(idleListener),
			Config: Config{Access: Access{Listen: "127.0.0.1:0", Tokens: tokens}},
		})
		stores.Must(err)
		defer func() { _ = s.Close(context.Background()) }()
		time.Sleep(time.Minute)
		synctest.Wait()
		test(&fixture{Server: s, t: t, topics: s.current().sys.Topics}, owner("copy").Gate())
	})
}

func TestClosedGateIsAProblemUntilTheTakeover(t *testing.T) {
	withCopy(t, nil, func(w *fixture, gate *bucketowner.Gate) {
		w.wantProblems("code=gate_closed,component=gate,severity=error")
		w.wantResponse("/v1/overview", `"command":"spillway takeover --aws --table copy --bucket bodies"`, true)
		w.wantResponse("/v1/overview?topic=orders", "gate_closed", true)
		w.wantResponse("/v1/servers", `"deletion_gate":"closed"`, true)

		w.ok(gate.TakeOver(w.t.Context()))
		time.Sleep(3 * time.Minute)
		w.wantProblems()
		w.wantResponse("/v1/overview", "gate_", false)
		w.wantResponse("/v1/servers", `"deletion_gate":"open"`, true)
	})
}

func TestClosedGateShowsATokenOnlyItsOwnTriggers(t *testing.T) {
	tokens := []rest.Token{{Name: "team", Secret: "team-secret", Rights: []rest.Right{rest.RightMonitor}, Prefixes: []string{"ours"}}}
	withCopy(t, tokens, func(w *fixture, _ *bucketowner.Gate) {
		ctx := w.t.Context()
		for _, topic := range []string{"ours", "theirs"} {
			_, _, err := w.topics.Create(ctx, topic, topics.Config{})
			w.ok(err)
			_, _, err = w.topics.CreateSubscription(ctx, topic, "s", topics.SubscriptionConfig{}, topics.Start{})
			w.ok(err)
			m, err := w.current().sys.Catalog.Reload(ctx, topic)
			w.ok(err)
			_, err = w.topics.SetTrigger(ctx, m, "s", func(*record.Trigger) *record.Trigger {
				return &record.Trigger{ID: topic, TriggerConfig: record.TriggerConfig{Command: "undeclared", BatchSize: 1, Concurrency: 1}}
			})
			w.ok(err)
		}
		request, response := httptest.NewRequest("GET", "http://127.0.0.1/v1/overview", nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "Bearer team-secret")
		w.http.Handler.ServeHTTP(response, request)
		got := response.Body.String()
		if !strings.Contains(got, "still fire: ours/s (command).") || regexp.MustCompile(`theirs|bodies|table|takeover`).MatchString(got) {
			t.Errorf("got %s, want only the trigger of the topic ours, and no name of the storage", got)
		}
	})
}

func TestStorageWithoutABucketHasNoGate(t *testing.T) {
	withServer(t, false, func(_ *testing.T, w *fixture) {
		w.wantResponse("/v1/servers", "deletion_gate", false)
	})
}
