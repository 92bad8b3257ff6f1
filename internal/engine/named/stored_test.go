package named_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// These tests have the literal values of docs/internals/formats.md.

func TestStoredCancellations(t *testing.T) {
	run(t, withWindow(0), func(f *fixture) {
		ctx := f.t.Context()
		f.replace(job("newer", day), false)
		for token, response := range map[string]string{
			"n-71e5b2169c732bbdc589d3ea23290f9b118addbea09b80856469e4f7b0a9efe2": `{}`,
			"n-fbe90f188e674a257124a6061532b08f161ec0fda1d6e12ceb36875ad47e10b1": `{"code":"already_promoted","message":"too late"}`,
		} {
			receipt := &record.Attempt{Topic: f.Topic(topic).ID(), Token: token, Hash: "cancel", Response: []byte(response), Expires: f.Millis().Add(time.Minute)}
			f.Must(f.Records.Apply(ctx, meta.Put{Record: receipt, Version: meta.NewVersion(f.Stores.IDs)}))
		}
		f.Must(f.Named.Cancel(ctx, topic, name, "cancelled"))
		teststore.WantCode(f.t, f.Named.Cancel(ctx, topic, name, "promoted"), queue.CodeAlreadyPromoted)
		f.wantWaiting("newer")
	})
}

func TestStoredNameHeader(t *testing.T) {
	run(t, withWindow(time.Hour), func(f *fixture) {
		for _, body := range []string{"v1", "v2"} {
			m := job(body, 0)
			m.Headers = map[string]string{"spillway-name": name}
			f.send(m)
		}
		f.wantDelivered("v1", "v2")
	})
}
