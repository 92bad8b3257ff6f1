package load

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// recorder is a Sender that records messages and returns the same result for each.
type recorder struct {
	sent   []client.Message
	result client.Result
}

func (r *recorder) SendFunc(_ context.Context, m client.Message, done func(client.Result)) error {
	r.sent = append(r.sent, m)
	done(r.result)
	return nil
}

func (*recorder) Close(context.Context) error { return nil }

func (r *recorder) run(t *testing.T, lines string, o Options, counts *Counts) {
	t.Helper()
	o.Input.Format = input.Messages
	if _, err := Run(t.Context(), strings.NewReader(lines), r, o, counts); err != nil {
		t.Fatal(err)
	}
}

const reused = `{"id":"0123456789abcdef-1","body":"","dedup_id":"a"}
{"id":"0123456789abcdef-2","body":"","dedup_id":"a"}
{"id":"0123456789abcdef-1","body":"","dedup_id":"a"}
{"id":"0123456789abcdef-2","body":"","dedup_id":"a"}
{"id":"5","body":"","dedup_id":"a"}
`

func TestCopyKeepsExportedMessagesApart(t *testing.T) {
	const derived = "a@0123456789abcdef-2"
	for name, c := range map[string]struct {
		options Options
		want    []string
	}{
		"copy":         {Options{Copy: true}, []string{"a", derived, "a", derived, "a"}},
		"continued":    {Options{Copy: true, Skip: 1}, []string{derived, "a", derived, "a"}},
		"new messages": {Options{}, []string{"a", "a", "a", "a", "a"}},
	} {
		var r recorder
		r.run(t, reused, c.options, new(Counts))
		var got []string
		for _, m := range r.sent {
			got = append(got, m.DedupID)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestDerivedDedupIDIsValid(t *testing.T) {
	var r recorder
	r.run(t, strings.ReplaceAll(reused, `"a"`, `"`+strings.Repeat("é", queue.MaxDedupIDBytes/2)+`"`), Options{Copy: true}, new(Counts))
	if id := r.sent[1].DedupID; queue.ValidateToken("dedup_id", id, queue.MaxDedupIDBytes) != nil || id == r.sent[0].DedupID {
		t.Errorf("got %q", id)
	}
}

// Two of the five records are the first with their dedup ID.
func TestResentMessagesAreNotDuplicates(t *testing.T) {
	began := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for name, c := range map[string]struct {
		resent bool
		stored time.Time
		want   uint64
	}{
		"stored by an earlier attempt": {true, began, 3},
		"stored before the import":     {true, began.Add(-time.Second), 5},
		"stored by somebody else":      {false, began, 5},
	} {
		var counts Counts
		counts.Resent.Store(c.resent)
		r := recorder{result: client.Result{Duplicate: true, Created: c.stored}}
		r.run(t, reused, Options{Copy: true, Began: began}, &counts)
		if counts.Duplicates.Load() != c.want {
			t.Errorf("%s: %d duplicates, want %d", name, counts.Duplicates.Load(), c.want)
		}
	}
}

func TestTimesBecomeDelayAndTTL(t *testing.T) {
	in := func(d time.Duration) string { return time.Now().Add(d).Format(time.RFC3339) }
	var r recorder
	var counts Counts
	r.run(t, `{"body":"expired","expires_at":"`+in(-time.Hour)+`"}
{"body":"later","visible_at":"`+in(time.Hour)+`","expires_at":"`+in(2*time.Hour)+`"}
{"body":"visible","visible_at":"`+in(-time.Hour)+`"}`, Options{}, &counts)
	if len(r.sent) != 2 || counts.Failed.Load() != 1 {
		t.Fatalf("%d sent, %d failed", len(r.sent), counts.Failed.Load())
	}
	if later := r.sent[0]; later.Delay.Round(time.Hour) != time.Hour || later.TTL.Round(time.Hour) != 2*time.Hour || r.sent[1].Delay != nil {
		t.Errorf("%+v", r.sent)
	}
}
