package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	storefault "github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestNextServiceSetRevertsAnUndeliveredClaim(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var primaries primary.Tracker
		succeeds(t)(primaries.Observe(primary.ID{Timeline: 1, Started: 1}))
		records, objects := memmeta.New(t), memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)})
		plan := storefault.NewPlan(storefault.Options{}, storefault.Rule{Op: "take", Nth: 1, Fault: storefault.CrashAfter})
		memory := newNetwork(t)
		o := server.Options{
			Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{}), Profile: system.PostgreSQL(), Listener: memory.listen(),
			Bind: func() server.Binding {
				b := server.Binding{Primary: primaries.Newest(), Meta: records, Blob: objects, Close: func() {}}
				if b.Primary.ID.Started == 1 {
					b.Meta = storefault.Meta(records, plan)
				}
				return b
			},
		}
		o.Listen = "127.0.0.1:0"
		s, err := server.Start(t.Context(), o)
		succeeds(t)(s, err)
		t.Cleanup(func() { _ = s.Close(context.Background()) })
		setUpWith(t, memory.client, s)
		c := connect(t, &process{Server: s, client: memory.client})
		succeeds(t)(nil, produceOne(t, c))
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if got, err := c.Claim(ctx, "t", "s", client.ClaimOptions{}); err == nil || !plan.Crashed() {
			t.Fatalf("got %v, %v, want the database to stop after the claim's write", got, err)
		}

		succeeds(t)(primaries.Observe(primary.ID{Timeline: 1, Started: 2}))
		time.Sleep(time.Second)
		if got, err := c.Claim(t.Context(), "t", "s", client.ClaimOptions{}); err != nil || len(got) != 1 || got[0].Attempt != 1 {
			t.Errorf("got %v, %v, want the first delivery of the message", got, err)
		}
	})
}
