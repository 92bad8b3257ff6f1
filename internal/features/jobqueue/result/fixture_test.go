package result_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	jobs, results, dead = "jobs", "results", "dead"
	// sub is the name of each topic's subscription.
	sub = "sub"
)

type setup struct {
	deps    system.Deps
	results topics.Config
	sub     topics.SubscriptionConfig
}

// fixture has the topic jobs, whose subscription has the other two as its result and dead-letter topics.
type fixture struct {
	*testsys.System
	t *testing.T
}

// run runs a test in simulated time, on the profile of testsys.Profile.
func run(t *testing.T, s setup, test func(*fixture)) {
	t.Helper()
	s.deps.Profile = testsys.Profile(t)
	faketime.Test(t, func(t *testing.T) {
		stores := teststore.New(t, teststore.Options{RealTime: true})
		f := &fixture{System: testsys.New(stores, s.deps), t: t}
		f.createResultTopic(s.results)
		f.CreateTopic(dead, topics.Config{})
		f.Subscribe(dead, sub, topics.SubscriptionConfig{})
		f.CreateTopic(jobs, topics.Config{})
		s.sub.ResultTopic, s.sub.DeadLetterTopic, s.sub.MaxDeliveries = results, dead, 2
		f.Subscribe(jobs, sub, s.sub)
		test(f)
	})
}

func (f *fixture) createResultTopic(config topics.Config) {
	f.CreateTopic(results, config)
	f.Subscribe(results, sub, topics.SubscriptionConfig{})
}

// send sends a job for each key, whose body is the key too.
func (f *fixture) send(keys ...string) {
	f.t.Helper()
	var messages []produce.Message
	for _, key := range keys {
		messages = append(messages, produce.Message{Key: []byte(key), Body: []byte(key)})
	}
	f.Send(jobs, messages...)
}

func (f *fixture) messagesOf(claimed consume.Claimed) (messages []wire.Delivered) {
	f.t.Helper()
	for i := range claimed.Deliveries {
		framing.EachMessage(framing.FromDelivery(&claimed.Deliveries[i]), func(m wire.Delivered, err error) {
			f.Must(err)
			m.Body = slices.Clone(m.Body)
			messages = append(messages, m)
		})
	}
	return messages
}

// work claims up to limit jobs, and returns a result for each, with the job's body.
func (f *fixture) work(limit int) (out []result.Result) {
	f.t.Helper()
	for _, m := range f.messagesOf(f.Claim(jobs, sub, limit)) {
		out = append(out, result.Result{Receipt: m.Receipt, Body: m.Body})
	}
	return out
}

// upload replaces the body of a result by an upload.
func (f *fixture) upload(r *result.Result) {
	f.t.Helper()
	ctx, expected := f.t.Context(), blob.Expected{Size: int64(len(r.Body))}
	receiptErr, err := f.Results.Upload(ctx, f.Consume, jobs, sub, r.Receipt, 0, func(u produce.Uploader) error {
		uploads, err := u.Uploads(ctx, []blob.Expected{expected})
		if err == nil {
			r.Object = uploads[0].Object
		}
		return err
	})
	f.Must(errors.Join(receiptErr, err))
	f.Must(f.Objects.Put(ctx, r.Object, bytes.NewReader(r.Body), expected))
	r.Body = nil
}

// ack returns the errors of an ack, joined.
func (f *fixture) ack(p *testsys.Process, all ...result.Result) error {
	errs, err := p.Results.Ack(f.t.Context(), jobs, sub, all)
	return errors.Join(append(errs, err)...)
}

// drain acknowledges and returns the messages of a topic.
func (f *fixture) drain(topic string) (messages []wire.Delivered) {
	f.t.Helper()
	for {
		claimed := f.Claim(topic, sub, queue.MaxClaimMessages)
		if len(claimed.Deliveries) == 0 && !claimed.More {
			return messages
		}
		messages = append(messages, f.messagesOf(claimed)...)
		if len(claimed.Deliveries) > 0 {
			f.Ack(topic, sub, testsys.Receipts(claimed)...)
		}
	}
}

// wantBodies drains a topic, and compares the bodies in any order.
func (f *fixture) wantBodies(topic string, want ...string) {
	f.t.Helper()
	var got []string
	for _, m := range f.drain(topic) {
		got = append(got, string(m.Body))
	}
	slices.Sort(got)
	if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		f.t.Errorf("%s has %.20q, want %.20q", topic, got, want)
	}
}

func (f *fixture) wantCode(err error, want queue.Code) {
	f.t.Helper()
	teststore.WantCode(f.t, err, want)
}
