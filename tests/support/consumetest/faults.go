package consumetest

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// damagedStore passes the data of some objects through a function, which may corrupt it or fail.
type damagedStore struct {
	blob.Store
	damage map[string]func([]byte) ([]byte, error)
}

func (s *damagedStore) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	data, err := s.Store.Get(ctx, key, span, dst)
	if damage := s.damage[key]; err == nil && damage != nil {
		return damage(data)
	}
	return data, err
}

// NewWithDamage returns a fixture whose service reads objects through a damagedStore, and that store's
// functions by object key.
func NewWithDamage(t *testing.T) (*Fixture, map[string]func([]byte) ([]byte, error)) {
	damage := make(map[string]func([]byte) ([]byte, error))
	f := New(t, Options{})
	f.Service = consume.New(f.DepsOn(f.Meta, &damagedStore{Store: f.Blob, damage: damage}))
	return f, damage
}

// Gone is a damage function that makes an object missing.
func Gone([]byte) ([]byte, error) {
	return nil, &queue.Error{Op: "get object", Kind: queue.KindNotFound}
}

// ObjectOf returns the object key of the ref at an offset.
func (f *Fixture) ObjectOf(seg *record.Segment, off queue.Offset) string {
	f.T.Helper()
	h, err := f.Log.Head(context.Background(), seg.ID)
	if err != nil {
		f.T.Fatal(err)
	}
	for loc, err := range f.Log.Refs(context.Background(), h, off) {
		if err != nil {
			f.T.Fatal(err)
		}
		return loc.Ref.Object
	}
	f.T.Fatal("no such ref")
	return ""
}

// SlowWrites is a store whose updates take 5 ms, so that requests coalesce meanwhile.
type SlowWrites struct{ meta.Store }

// Apply implements meta.Store.
func (s SlowWrites) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	time.Sleep(5 * time.Millisecond)
	return s.Store.Apply(ctx, op)
}

// DeleteFirstObject deletes the object of a segment's first ref.
func (f *Fixture) DeleteFirstObject(seg *record.Segment) {
	f.T.Helper()
	h, err := f.Log.Head(f.T.Context(), seg.ID)
	if err != nil {
		f.T.Fatal(err)
	}
	if err := f.Objects.Delete(f.T.Context(), h.Tail[0].Object); err != nil {
		f.T.Fatal(err)
	}
}

// EachStep runs a scenario once for each store call and fault, including a request that the store's client sends
// twice. It uses synctest bubbles, so backoffs take no time.
func EachStep(t *testing.T, scenario func(*testing.T, *fault.Plan)) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) { scenario(t, plan) })
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// RacedStore calls Before ahead of each write, and loses the response of the write if After is set and returns true.
type RacedStore struct {
	meta.Store
	Before func()
	After  func() bool
}

func (s RacedStore) race(write func() error) error {
	if s.Before != nil {
		s.Before()
	}
	err := write()
	if s.After != nil && s.After() {
		return &queue.Error{Op: "write", Kind: queue.KindOutcomeUnknown}
	}
	return err
}

// Apply implements meta.Store.
func (s RacedStore) Apply(ctx context.Context, op meta.Op) (res meta.Result, err error) {
	err = s.race(func() error { res, err = s.Store.Apply(ctx, op); return err })
	return res, err
}

// Transact implements meta.Store.
func (s RacedStore) Transact(ctx context.Context, ops []meta.Op) (res []meta.Result, err error) {
	err = s.race(func() error { res, err = s.Store.Transact(ctx, ops); return err })
	return res, err
}
