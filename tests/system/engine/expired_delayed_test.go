package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestDelayedMessagesThatExpireAreReportedAsDropped(t *testing.T) {
	f, ctx := testsys.New(teststore.New(t, teststore.Options{}), system.Deps{}), t.Context()
	f.CreateTopic("mail", topics.Config{DefaultDelay: time.Minute})
	f.Subscribe("mail", "w", topics.SubscriptionConfig{})
	sendAndPromote := func(messages int) {
		f.Send("mail", slices.Repeat([]produce.Message{{TTL: 30 * time.Second}}, messages)...)
		f.Advance(time.Minute)
		f.Claim("mail", "w", 10)
	}
	wantDropped := func(when string, want uint64) {
		t.Helper()
		var got wire.Problem
		p := f.NewProcess()
		m := p.Topic("mail")
		report, err := p.Diagnose.Subscription(ctx, m, m.Subscriptions["w"], "mail")
		f.Must(err)
		for _, problem := range report.Problems {
			if problem.Code == wire.ProblemDropped && problem.Harmful() {
				got = problem
			}
		}
		if got.Messages != want {
			t.Errorf("%s: got %+v, want %d dropped messages", when, report.Problems, want)
		}
	}

	f.Send("mail", produce.Message{})
	f.Must(f.Topics.Update(ctx, "mail", wire.TopicPatch{DefaultTTL: new(30.0)}))
	f.Advance(time.Minute)
	earlier := testsys.Receipts(f.Claim("mail", "w", 10))
	if len(earlier) != 1 {
		t.Fatalf("claimed %d messages, want the one that was sent before the topic had a default_ttl", len(earlier))
	}
	f.Ack("mail", "w", earlier...)
	wantDropped("before a loss", 0)

	sendAndPromote(2)
	sendAndPromote(1)
	wantDropped("after the loss", 3)
	f.Must(f.Diagnose.Dismiss(ctx, "mail", "w", wire.ProblemDropped))
	wantDropped("after a dismissal", 0)

	f.Advance(25 * time.Hour)
	sendAndPromote(1)
	wantDropped("after another loss", 1)
	f.Advance(24 * time.Hour)
	wantDropped("a day later", 0)
}
