package redrive_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// count returns the limit of a dry run that must find n messages.
func (f *fixture) count(topic, upTo string, n uint64) string {
	f.T.Helper()
	e, err := f.Redrive.DryRun(f.T.Context(), topic, record.RedriveConfig{}, upTo, "")
	f.Must(err)
	if e.Moved != n {
		f.T.Errorf("the dry run counts %d messages, want %d", e.Moved, n)
	}
	return e.UpTo
}

func TestLimitExcludesLaterDeadLetters(t *testing.T) {
	for _, split := range []bool{false, true} {
		for _, discard := range []bool{false, true} {
			withDeadLetterTopic(t, func(f *fixture) {
				ctx := f.T.Context()
				f.deadLetter(message("a"), message("b"))
				upTo := f.count("dead", "", 2)
				f.deadLetter(message("c"))
				if split {
					m, err := f.Catalog.Reload(ctx, "dead")
					f.Must(err)
					f.Must(f.Scale.Split(ctx, scale.SplitRequest{Topic: "dead", Segment: m.Open[0].ID, At: []queue.Slot{100}}))
				}
				f.deadLetter(message("d"))
				f.count("dead", upTo, 2)
				r, _, err := f.Redrive.StartUpTo(ctx, "dead", record.RedriveConfig{Discard: discard}, upTo)
				f.Must(err)
				f.Must(f.Redrive.Run(ctx))
				end, err := f.Redrive.Get(ctx, "dead", r.ID)
				f.Must(err)
				if r.Total != 2 || end.Moved != 2 {
					f.T.Errorf("expected %d messages and took %d, want 2", r.Total, end.Moved)
				}
				f.wantMessages("dead", "redrive", "c", "d")
			})
		}
	}
}

func TestLimitOfAnEmptyTopicExcludesEverything(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		upTo := f.count("dead", "", 0)
		f.deadLetter(message("a"))
		f.Must(f.Redrive.StartUpTo(f.T.Context(), "dead", record.RedriveConfig{Discard: true}, upTo))
		f.Must(f.Redrive.Run(f.T.Context()))
		f.wantMessages("dead", "redrive", "a")
	})
}

func TestOnlyARunningRedriveWithTheSameLimitIsReturned(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("a"))
		upTo := f.count("dead", "", 1)
		f.Must(f.Redrive.StartUpTo(f.T.Context(), "dead", record.RedriveConfig{}, upTo))
		f.deadLetter(message("b"))
		if _, created, err := f.Redrive.StartUpTo(f.T.Context(), "dead", record.RedriveConfig{}, upTo); created || err != nil {
			f.T.Errorf("a retry: got %t, %v; want the running redrive", created, err)
		}
		_, _, err := f.Redrive.StartUpTo(f.T.Context(), "dead", record.RedriveConfig{}, f.count("dead", "", 2))
		if queue.CodeOf(err) != queue.CodeRedriveRunning {
			f.T.Errorf("a later limit: got %v, want redrive_running", err)
		}
	})
}

func TestLimitOfAnotherCountIsRefused(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.Subscribe("dead", "look", topics.SubscriptionConfig{})
		f.deadLetter(message("a"))
		beforeSeek := f.count("dead", "", 1)
		f.Must(f.Topics.Seek(f.T.Context(), "dead", "look", topics.Start{Kind: topics.StartEarliest}))
		for name, c := range map[string]struct {
			cfg  record.RedriveConfig
			upTo string
			want queue.Code
		}{
			"another topic": {upTo: f.count("orders", "", 0), want: queue.CodePreconditionFailed},
			"before a seek": {upTo: beforeSeek, want: queue.CodePreconditionFailed},
			"malformed":     {upTo: "e30", want: queue.CodeInvalidArgument},
			"with IDs":      {byID(f.id(0)), f.count("dead", "", 1), queue.CodeInvalidArgument},
		} {
			if _, _, err := f.Redrive.StartUpTo(f.T.Context(), "dead", c.cfg, c.upTo); queue.CodeOf(err) != c.want {
				f.T.Errorf("%s: got %v, want %s", name, err, c.want)
			}
		}
		f.Must(f.Redrive.Run(f.T.Context()))
		f.wantMessages("dead", "look", "a")
	})
}
