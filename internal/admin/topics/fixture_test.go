package topics

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// startTime is the initial time of a fixture's clock.
const startTime queue.Millis = 1_700_000_000_000

// fixture is a Service on memory stores, with a clock that only Advance moves.
type fixture struct {
	*Service
	*teststore.Stores
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Stores: teststore.New(t, teststore.Options{Start: startTime.Time()})}
	f.Service = f.serviceOn(f.Meta)
	return f
}

// newService is New with a catalog of its own.
func newService(d Deps) *Service {
	d.Catalog = catalog.New(catalog.Deps{Meta: d.Meta, IDs: d.IDs, Clock: d.Clock})
	return New(d)
}

// serviceOn returns the Service of another process that uses the given store.
func (f *fixture) serviceOn(store meta.Store) *Service {
	return newService(Deps{Meta: store, IDs: f.IDs, Clock: f.Now})
}

// newProcess returns the Service of another process. Its store calls are not counted and never fail.
func (f *fixture) newProcess() *Service { return f.serviceOn(f.Records) }

// faultyProcess returns the Service of another process whose store calls fail as the plan says.
func (f *fixture) faultyProcess(plan *fault.Plan) *Service {
	return f.serviceOn(fault.Meta(f.Records, plan))
}

func (f *fixture) create(t *testing.T, name string, c Config) Status {
	t.Helper()
	st, created, err := f.Create(t.Context(), name, c)
	if err != nil || !created {
		t.Fatalf("Create(%q) = %v, %v", name, created, err)
	}
	return st
}

func wantField(t *testing.T, err error, field string) {
	t.Helper()
	e, ok := errors.AsType[*queue.Error](err)
	if !ok || e.Field != field {
		t.Errorf("got error %v, want one on field %q", err, field)
	}
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one that contains %s", err, text)
	}
}

// tilesEvenly reports whether the open segments divide the whole ring as those of a new topic do.
func tilesEvenly(m *catalog.Map) bool {
	return len(m.Open) > 0 && slices.EqualFunc(m.Open, queue.Tile(len(m.Open)), func(seg *record.Segment, r queue.SlotRange) bool {
		return seg.Range == r
	})
}
