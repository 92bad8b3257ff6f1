package catalog_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// startTime is the initial time of a fixture's clock.
const startTime queue.Millis = 1_700_000_000_000

// process is a catalog together with the management that invalidates it.
type process struct {
	*catalog.Service
	topics *topics.Service
}

func newProcess(d catalog.Deps) process {
	c := catalog.New(d)
	return process{c, topics.New(topics.Deps{Catalog: c, Meta: d.Meta, IDs: d.IDs, Clock: d.Clock, Wake: d.Wake})}
}

// fixture is a process on memory stores, with a clock that only Advance moves.
type fixture struct {
	process
	*teststore.Stores
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Stores: teststore.New(t, teststore.Options{Start: startTime.Time()})}
	f.process = newProcess(catalog.Deps{Meta: f.Meta, IDs: f.IDs, Clock: f.Now})
	return f
}

// otherProcess returns a process whose store calls are not counted.
func (f *fixture) otherProcess() process {
	return newProcess(catalog.Deps{Meta: f.Records, IDs: f.IDs, Clock: f.Now})
}

func (f *fixture) create(t *testing.T, name string, c topics.Config) topics.Status {
	t.Helper()
	st, created, err := f.topics.Create(t.Context(), name, c)
	if err != nil || !created {
		t.Fatalf("Create(%q) = %v, %v", name, created, err)
	}
	return st
}
