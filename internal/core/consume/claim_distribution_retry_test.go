package consume_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestDistributionKeepsTheAttemptsAndReasonsOfRetries(t *testing.T) {
	const failed, competitors, conflicts = 300, 8, 3
	for name, change := range map[string]func(*record.Subscription){"unordered": nil, "ordered": orderByKey} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				b := newContendedBacklog(t, nil, change, eachKey(failed, "#key"))
				b.Release("a", b.claimAll(failed), consume.ReleaseOptions{})
				b.Release("a", b.claimAll(failed), consumetest.FailFor(time.Second, "failed"))
				// Only first deliveries count as competitors, so new messages are claimed while the failed ones wait.
				b.AddKeys(b.seg, true, eachKey(competitors, "#other"))
				for range competitors {
					wantCount(t, "a competitor", b.Claim("a", 1), 1)
				}
				b.Advance(time.Second)

				loser := processOnDynamoDB(b.Fixture, consumetest.RacedStore{Store: b.Meta, Before: func() {
					if len(b.held) < conflicts {
						b.held = append(b.held, b.Claim("a", 1)...)
					}
				}})
				got, err := loser.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
				b.Must(err)
				b.held = append(b.held, consumetest.Messages(t, got.Deliveries)...)
				if b.state() != record.DistributionWritten {
					t.Fatalf("no distribution: %+v", b.Cursor(b.m, b.seg))
				}

				waiting := b.ListPending(backlog.PendingWaiting, failed)
				waiting = slices.DeleteFunc(waiting, func(m backlog.PendingMessage) bool { return m.Attempts != 2 || m.Reason != "failed" })
				if want := failed - len(b.held); len(waiting) != want {
					t.Errorf("%d messages wait with their attempts and reason, want %d", len(waiting), want)
				}
				all := slices.Concat(b.held, b.claimAll(8))
				wantEachOffsetOnce(t, all, failed)
				for _, m := range all {
					if m.Attempt != 3 {
						t.Fatalf("the third delivery of offset %d has the attempt %d", m.Offset, m.Attempt)
					}
				}
			})
		})
	}
}
