package api

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// readFrom reads at most limit messages from a saved position, or from the beginning if that is empty. It returns the
// positions of the last message and of the reader.
func (fx *groupFixture) readFrom(saved string, limit int, o client.ReaderOptions) (last, final string) {
	fx.T.Helper()
	ctx, stop := context.WithCancel(fx.ctx)
	defer stop()
	o.Start.Saved, o.StopAtEnd = saved, true
	reader, err := client.NewReader(fx.client(&runningReader{fx: fx}), ordersTopic, o)
	fx.Must(err)
	turn := make(chan struct{}, 1)
	fx.Must(reader.Run(ctx, func(ctx context.Context, m *client.Received) error {
		turn <- struct{}{}
		defer func() { <-turn }()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		last = m.Position()
		limit--
		if limit == 0 {
			stop()
		}
		return fx.record(ctx, m)
	}))
	return last, reader.Position()
}

func TestReadResumesExactlyAcrossSplitsAndMerges(t *testing.T) {
	flush := func() error { return nil }
	for name, tc := range map[string]struct {
		options  client.ReaderOptions
		step     int
		ofReader bool
	}{
		"after every message":                    {step: 1},
		"with small pages":                       {options: client.ReaderOptions{MaxMessages: 2}, step: 13},
		"with a flush":                           {options: client.ReaderOptions{MaxMessages: 3, Flush: flush}, step: 13},
		"at the position of a concurrent reader": {options: client.ReaderOptions{Parallelism: 4, Flush: flush}, step: 13, ofReader: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withGroupFixture(t, 4, func(_ *testing.T, fx *groupFixture) {
				var saved string
				resume := func() bool {
					last, final := fx.readFrom(saved, tc.step, tc.options)
					if tc.ofReader {
						saved = final
					} else if last != "" {
						saved = last
					}
					fx.mu.Lock()
					defer fx.mu.Unlock()
					return last != "" && fx.reread == 0
				}
				for round := range 6 {
					fx.send(20)
					resume()
					fx.split(round % 4)
					fx.send(20)
					fx.merge((round + 2) % 4)
				}
				for more := true; more; {
					more = resume()
				}
				fx.wantAllRead(0)
			})
		})
	}
}

func TestResumedReadReportsTruncation(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		fx.send(10)
		saved, _ := fx.readFrom("", 3, client.ReaderOptions{})
		_, err := fx.sdk.TruncateTopic(fx.ctx, ordersTopic, client.Position{Offset: client.Of(queue.Offset(8))})
		fx.Must(err)
		advance(2 * time.Second) // until the other processes have noticed the truncation
		var reports []error
		fx.readFrom(saved, -1, client.ReaderOptions{OnError: func(err error) { reports = append(reports, err) }})
		if dropped, ok := errors.AsType[*client.DroppedError](errors.Join(reports...)); !ok || dropped.Offset != 3 || dropped.Count != 5 {
			t.Errorf("got the reports %v, want 5 dropped messages from offset 3", reports)
		}
	})
}

func TestSavedPositionIsRefusedElsewhere(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		fx.send(2)
		saved, _ := fx.readFrom("", 1, client.ReaderOptions{})
		start := client.Position{Saved: saved}
		want := func(err error, text string) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), text) {
				t.Errorf("got %v, want an error with %q", err, text)
			}
		}
		fx.CreateTopic("other", topics.Config{})
		want(fx.start("other", client.ReaderOptions{Start: start, StopAtEnd: true}, fx.record).wait(), "position of another topic")
		_, err := client.NewReader(fx.sdk, ordersTopic, client.ReaderOptions{Start: start, Group: groupName})
		want(err, "without a group")
		_, err = client.NewReader(fx.sdk, ordersTopic, client.ReaderOptions{Start: client.Position{Saved: saved[:40]}})
		want(err, "damaged")
		_, err = fx.sdk.TruncateTopic(fx.ctx, ordersTopic, start)
		want(err, "saved position of a read")
	})
}

func TestReadFromAnIDIsRefusedUnlessItIsExact(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		read := func(segment queue.SegmentID) error {
			c, err := client.New("http://127.0.0.1:1", client.Options{HTTPClient: &http.Client{Transport: &runningReader{fx: fx}}})
			fx.Must(err)
			start := client.Position{Message: queue.MessageID{Segment: segment}}
			reader, err := client.NewReader(c, ordersTopic, client.ReaderOptions{Start: start, StopAtEnd: true})
			fx.Must(err)
			return reader.Run(fx.ctx, func(context.Context, *client.Received) error { return nil })
		}
		whole := fx.Topic(ordersTopic).Open[0].ID
		fx.send(20)
		fx.split(0)
		fx.send(20)
		fx.Must(read(whole))
		if err := read(fx.Topic(ordersTopic).Open[0].ID); !errors.Is(err, client.ErrInvalidArgument) || !strings.Contains(err.Error(), "position") {
			t.Errorf("a message of a segment with a sibling: got %v, want a refusal that names positions", err)
		}
	})
}
