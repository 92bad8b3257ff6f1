package bucketowner_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func (f *fixture) wantProtected(table string, m meta.Store, b blob.Store, state bucketowner.State, chosen string) {
	f.T.Helper()
	stores := f.stores(m, b)
	stores.Table = table
	if got, err := stores.Gate().Protect(f.T.Context()); err != nil || got.State != state || got.Chosen != chosen {
		f.T.Errorf("table %s: got %+v, %v, want the state %s with the chosen %s", table, got, err, state, chosen)
	}
}

func TestInterruptedProtectCanBeRepeated(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		m, b := memmeta.New(t), f.bucket()
		if got, err := f.stores(fault.Meta(m, plan), fault.Blob(b, plan)).Gate().Protect(t.Context()); err == nil && got.State != bucketowner.StateOpen {
			t.Errorf("got %+v, want an open gate or an error", got)
		}
		plan.Heal()
		f.wantProtected("mine", m, b, bucketowner.StateOpen, "table mine")
		f.wantProtected("copy", memmeta.New(t), b, bucketowner.StateClosed, "table mine")
		f.wantProtected("mine", m, b, bucketowner.StateOpen, "table mine")
	})
}

func TestProtectLosesToAStoreThatIsChosenMeanwhile(t *testing.T) {
	f := newFixture(t)
	original, b := memmeta.New(t), f.bucket()
	raced := false
	// The copy writes to its table after it has seen the bucket without a token, and before it publishes one.
	copied := meta.Observe(memmeta.New(t), meta.Listener{BeforeWrite: func(context.Context, meta.Write) error {
		if !raced {
			raced = true
			f.wantProtected("mine", original, b, bucketowner.StateOpen, "table mine")
		}
		return nil
	}})
	f.wantProtected("copy", copied, b, bucketowner.StateClosed, "table mine")
	f.wantProtected("mine", original, b, bucketowner.StateOpen, "table mine")
}
