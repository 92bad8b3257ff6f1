package client

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func sendAndWait(t *testing.T, p *Producer, body string) {
	t.Helper()
	if _, err := p.SendSync(t.Context(), Message{Body: []byte(body)}); err != nil {
		t.Fatalf("%s: %v", body, err)
	}
}

// Restoring the lane's identity makes one producer act as each copy of a snapshot in turn.
func TestCopiesOfAProducerLoseNoMessage(t *testing.T) {
	t.Parallel()
	for sentBefore := range 3 {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			p := newTestProducer(t, s, ProducerOptions{Lanes: 1})
			want := slices.Repeat([]string{"before"}, sentBefore)
			for _, body := range want {
				sendAndWait(t, p, body)
			}
			copies := slices.Repeat([]laneIdentity{p.lanes[0].identity}, 8)
			for round := range 3 {
				for i := range copies {
					p.lanes[0].identity = copies[i]
					want = append(want, string(rune('a'+round))+string(rune('0'+i)))
					sendAndWait(t, p, want[len(want)-1])
					copies[i] = p.lanes[0].identity
				}
			}
			closeProducer(t, p)
			if got := s.bodies(); !slices.Equal(got, want) {
				t.Errorf("after %d sends: got %v, want %v", sentBefore, got, want)
			}
		})
	}
}

func TestOvertakenProducerResendsUnlessTheOutcomeIsUnknown(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		first   fault
		upload  bool
		unknown bool
	}{
		"refused at once":        {},
		"after a throttled try":  {first: fault{status: 429, code: queue.CodeThrottled}},
		"an upload from a pipe":  {upload: true},
		"after a missing answer": {first: fault{lostAfter: true}, unknown: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.faults = func(verb string, n int) fault { return map[bool]fault{true: row.first}[verb == "messages" && n == 2] }
				p := newTestProducer(t, s, ProducerOptions{Ordered: true})
				sendAndWait(t, p, "a")
				sendAndWait(t, p, "b")
				s.producers[p.lanes[0].identity.id] = producerState{sequence: maxSequence}
				var err error
				if row.upload {
					_, err = p.SendReader(t.Context(), Message{Key: []byte("k")}, contextReader{t.Context(), strings.NewReader("c")}, 1, UploadOptions{})
				} else {
					_, err = p.Send(t.Context(), Message{Body: []byte("c")})
				}
				if err == nil {
					err = p.Flush(t.Context())
				}
				sendAndWait(t, p, "d")
				closeProducer(t, p)
				got, want := strings.Join(s.bodies(), ""), map[bool]string{false: "abcd", true: "abd"}[row.unknown]
				if got != want || (err != nil) != row.unknown || row.unknown && !queue.Is(err, queue.KindOutcomeUnknown) {
					t.Errorf("got %s and %v, want %s", got, err, want)
				}
			})
		})
	}
}

func TestLaneTakesANewIDBeforeItsSequenceOverflows(t *testing.T) {
	t.Parallel()
	n := laneIdentity{hasSent: true, id: "old", sequence: maxSequence}
	if g := n.next(queue.NewIDs(seed.Source(t))); g.ProducerID == "old" || g.Sequence < 1 || g.Sequence > maxSequenceStep {
		t.Errorf("got %+v", g)
	}
}
