package fleet_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestRaiseToTheLevelOfTheGate(t *testing.T) {
	const before, after = record.FormatDeletionGate - 1, record.FormatDeletionGate
	for name, c := range map[string]struct {
		// prepare acts on the gates of the table that is raised, and of another one with the same bucket.
		prepare func(t *testing.T, own, other *bucketowner.Gate) error
		state   bucketowner.State
		// refusal is a part of the error, or empty if the raise succeeds.
		refusal string
	}{
		"no store is chosen": {state: bucketowner.StateOpen},
		"interrupted after the choice": {state: bucketowner.StateOpen, prepare: func(t *testing.T, own, _ *bucketowner.Gate) error {
			_, err := own.Protect(t.Context())
			return err
		}},
		"another store is chosen": {
			state: bucketowner.StateClosed, refusal: "the chosen store is table other",
			prepare: func(t *testing.T, _, other *bucketowner.Gate) error { return other.TakeOver(t.Context()) },
		},
		"suspended": {
			state: bucketowner.StateClosed, refusal: "a restore is running",
			prepare: func(t *testing.T, own, _ *bucketowner.Gate) error {
				return own.Suspend(t.Context(), "a restore is running", "")
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, config := t.Context(), fakeAWS(t)
			otherConfig := config
			otherConfig.Table = "other"
			createTable(t, otherConfig.Table)
			own, other := ownerAtLevel(t, config, before), ownerAtLevel(t, otherConfig, before)
			if err := own.Claim(ctx); err != nil {
				t.Fatal(err)
			}
			if c.prepare != nil {
				if err := c.prepare(t, own.Gate(), other.Gate()); err != nil {
					t.Fatal(err)
				}
			}

			_, err := fleet.RaiseFormatLevel(ctx, onAWS(config), after)
			want := after
			if c.refusal != "" {
				want = before
				if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), c.refusal) || !strings.Contains(err.Error(), "spillway takeover --aws") {
					t.Errorf("got %v, want a Conflict with %q and the command that takes over", err, c.refusal)
				}
			} else if err != nil {
				t.Fatal(err)
			}
			if got, err := fleet.ReadFormat(ctx, onAWS(config)); err != nil || got.Level != want || got.Gate.State != c.state {
				t.Errorf("got level %d with the gate %+v (error %v), want level %d and the state %s", got.Level, got.Gate, err, want, c.state)
			}
		})
	}
}

func TestRaiseDependsOnTheGateOnlyWhenItReachesItsLevel(t *testing.T) {
	const gate = record.FormatDeletionGate
	for _, c := range []struct {
		from, to         record.FormatLevel
		state            bucketowner.State
		chooses, refused bool
	}{
		{from: 1, to: gate, state: bucketowner.StateUnprotected, chooses: true},
		{from: 1, to: gate, state: bucketowner.StateOpen},
		{from: 1, to: gate, state: bucketowner.StateWaiting, refused: true},
		{from: 1, to: gate - 1, state: bucketowner.StateUnprotected},
		{from: 1, to: gate - 1, state: bucketowner.StateClosed},
		{from: gate, to: gate, state: bucketowner.StateWaiting},
	} {
		format := fleet.Format{Level: c.from, Gate: &bucketowner.Status{State: c.state}}
		if chooses, err := format.ChoosesStore(c.to), format.CheckRaise(c.to); chooses != c.chooses || (err != nil) != c.refused {
			t.Errorf("%+v: got ChoosesStore = %t and the error %v", c, chooses, err)
		}
	}
}

// ownerAtLevel gives an empty table a format level, and returns it with its bucket.
func ownerAtLevel(t *testing.T, config cloud.Config, level record.FormatLevel) *bucketowner.Stores {
	t.Helper()
	stores, err := cloud.Open(t.Context(), config)
	if err == nil {
		err = record.RaiseFormatLevel(t.Context(), stores.Meta, seed.IDs(t), level)
	}
	if err != nil {
		t.Fatal(err)
	}
	return stores.BucketOwner()
}
