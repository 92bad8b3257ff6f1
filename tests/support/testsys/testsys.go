// Package testsys is the shared test fixture for whole systems: one or more assembled processes on the memory stores of
// package teststore, with helpers for the common calls.
//
// The helpers stop the test on any error, and each makes exactly one engine call, so they add no store calls of their
// own. In-package tests of engine packages cannot import testsys, which imports those packages; they use teststore.
package testsys

import (
	"cmp"
	"errors"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact/compacttest"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// System is a pair of stores and a first process on them.
type System struct {
	*teststore.Stores
	*Process

	deps system.Deps
}

// Process is one assembled process. Processes of a System share the stores, the clock and the ids, but no caches.
type Process struct {
	*system.System

	stores *teststore.Stores
}

// New starts a process on the stores. deps applies to all processes of the System. Its Meta, Blob, IDs and Clock default
// to those of the stores, and its Presigner to teststore.Presigner.
func New(stores *teststore.Stores, deps system.Deps) *System {
	deps.Meta, deps.Blob, deps.IDs = cmp.Or(deps.Meta, stores.Meta), cmp.Or(deps.Blob, stores.Blob), cmp.Or(deps.IDs, stores.IDs)
	if deps.Clock == nil {
		deps.Clock = stores.Now
	}
	if deps.Presigner == nil {
		deps.Presigner = teststore.Presigner{}
	}
	s := &System{Stores: stores, deps: deps}
	s.Restart()
	return s
}

// Simulate runs test in a synctest bubble, on a new System that uses the bubble's time and reproducible ids.
func Simulate(t *testing.T, deps system.Deps, test func(s *System)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		test(New(teststore.New(t, teststore.Options{RealTime: true}), deps))
	})
}

// Option changes the dependencies of one process.
type Option = func(*system.Deps)

// WithFaults makes the calls of a process to both stores fail as the plan says.
func WithFaults(plan *fault.Plan) Option {
	return func(d *system.Deps) { d.Meta, d.Blob = fault.Meta(d.Meta, plan), fault.Blob(d.Blob, plan) }
}

// WithMeta replaces the metadata store of a process, usually by a wrapper of System.Records or System.Meta.
func WithMeta(store meta.Store) Option {
	return func(d *system.Deps) { d.Meta = store }
}

// NewProcess starts another process on the same stores.
func (s *System) NewProcess(options ...Option) *Process {
	deps := s.deps
	for _, apply := range options {
		apply(&deps)
	}
	return &Process{System: system.New(deps), stores: s.Stores}
}

// Restart replaces the first process by a new one with empty caches.
func (s *System) Restart(options ...Option) { s.Process = s.NewProcess(options...) }

// CreateTopic creates a topic, or returns the existing one if it has the same config.
func (p *Process) CreateTopic(name string, cfg topics.Config) topics.Status {
	p.stores.T.Helper()
	status, _, err := p.Topics.Create(p.stores.T.Context(), name, cfg)
	p.stores.Must(err)
	return status
}

// Subscribe creates a subscription with the default start position.
func (p *Process) Subscribe(topic, name string, cfg topics.SubscriptionConfig) {
	p.stores.T.Helper()
	p.stores.Must(p.Topics.CreateSubscription(p.stores.T.Context(), topic, name, cfg, topics.Start{}))
}

// Topic reloads a topic's map from the store, which also refreshes the process's cache.
func (p *Process) Topic(name string) *catalog.Map {
	p.stores.T.Helper()
	m, err := p.Catalog.Reload(p.stores.T.Context(), name)
	p.stores.Must(err)
	return m
}

// Status returns the status of a topic.
func (p *Process) Status(topic string) topics.Status {
	p.stores.T.Helper()
	status, err := p.Topics.Status(p.stores.T.Context(), topic)
	p.stores.Must(err)
	return status
}

// Send produces messages in one request. All of them must be stored. They are copies, so their dedup IDs need no window.
func (p *Process) Send(topic string, messages ...produce.Message) produce.Result {
	p.stores.T.Helper()
	result, err := p.TrySend(produce.Request{Topic: topic, Messages: messages, Copies: true})
	p.stores.Must(err)
	return result
}

// TrySend makes a produce request that may fail. It returns the request's error, or else that of the first failed run.
func (p *Process) TrySend(req produce.Request) (produce.Result, error) {
	result, err := p.Produce.Produce(p.stores.T.Context(), req)
	for _, run := range result.Runs {
		if err == nil {
			err = run.Err
		}
	}
	return result, err
}

// Claim claims up to limit messages, without waiting.
func (p *Process) Claim(topic, subscription string, limit int) consume.Claimed {
	p.stores.T.Helper()
	claimed, err := p.Consume.Claim(p.stores.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: subscription, MaxMessages: limit})
	p.stores.Must(err)
	return claimed
}

// Ack acknowledges receipts in one request. All of them must be accepted.
func (p *Process) Ack(topic, subscription string, receipts ...queue.Receipt) {
	p.stores.T.Helper()
	errs, err := p.Consume.Ack(p.stores.T.Context(), topic, subscription, receipts)
	p.stores.Must(errors.Join(append(errs, err)...))
}

// Receipts returns one receipt for each delivery of a claim. A delivery may hold several messages.
func Receipts(claimed consume.Claimed) []queue.Receipt {
	var receipts []queue.Receipt
	for i := range claimed.Deliveries {
		d := &claimed.Deliveries[i]
		receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	return receipts
}

// Audit checks that everything a record refers to exists, and that nothing else is stored. The compactor must have
// collected all garbage before.
func (s *System) Audit() {
	s.T.Helper()
	found := compacttest.Audit(s.Records.All(), s.ObjectKeys(), s.Millis())
	for _, lost := range found.Lost {
		s.T.Errorf("lost: %s", lost)
	}
	for _, leaked := range found.Leaked {
		s.T.Errorf("leaked: %s", leaked)
	}
}

// Fsck runs the consistency check, without repairs, and returns the text of each finding.
func (s *System) Fsck() []string {
	s.T.Helper()
	var found findings
	s.Must(s.Check(s.T.Context(), s.Records, nil, fsck.Options{}, &found))
	return found
}

type findings []string

// Found implements fsck.Sink.
func (all *findings) Found(f *fsck.Finding) error {
	*all = append(*all, f.Text)
	return nil
}

// Progress implements fsck.Sink.
func (*findings) Progress(*fsck.Summary) error { return nil }
