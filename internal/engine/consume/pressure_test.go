package consume_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// busy has another process claim a message before each of the first so many claims.
type busy struct {
	meta.Store
	e     *env
	times int
}

func (b *busy) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if op.Name() == "take" && b.times > 0 {
		b.times--
		ours := b.e.svc
		b.e.second()
		b.e.claim("a", 1)
		b.e.svc = ours
	}
	return b.Store.Apply(ctx, op)
}

// TestPressure: a cursor that the store refuses to update again and again is reported; a backlog or a single refusal is not.
func TestPressure(t *testing.T) {
	for _, row := range []struct {
		name    string
		refused int
		fault   string // the op that is throttled
		want    int64
	}{
		{"a backlog", 0, "", 0},
		{"one refusal", 1, "", 0},
		{"many refusals", 4, "", 1},
		{"throttled claims", 0, "take", 1},
		{"throttled acks", 0, "settle", 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				plan := fault.NewPlan(fault.Options{})
				if row.fault != "" {
					plan = fault.NewPlan(fault.Options{}, fault.Rule{Op: row.fault, Fault: fault.Throttle})
				}
				store := &busy{times: row.refused}
				e := newEnv(t, options{plan: plan, change: func(d *consume.Deps) { store.Store, d.Meta = d.Meta, store }})
				store.e = e
				m := e.topic("a", 1, nil)
				e.add(m.Open[0], false, numbered(1000)...)
				got, err := e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				if err == nil {
					_, _ = e.svc.Ack(t.Context(), "a", "sub", receipts(messages(t, got.Deliveries)))
				}
				if n := e.names.alerts.Load(); n != row.want {
					t.Errorf("%d alerts", n)
				}
			})
		})
	}
}
