package delay

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// firstLook is how many entries a promotion reads at first: mostly none is due, and then the
	// rest would have been read for nothing.
	firstLook = 4
	// fullLook is how many it reads once those were due: with them as many as one transaction takes.
	fullLook = 90
	// maxLooks bounds the full looks of one run, so that a claim does not wait for thousands that have expired.
	maxLooks = 64
	// maxTries bounds how often one step starts anew: each has a reason of its own (tail full, map
	// changed, another was faster), and more of them in a row mean too much contention.
	maxTries = 16
	// promoteTimeout bounds a promotion that several callers share, and that therefore no caller's
	// context ends.
	promoteTimeout = queue.CommitTimeout
	// turnTime is how long the backstop stays with one topic while others may wait.
	turnTime = 5 * time.Second
)

// Deps are what a Service stands on. All but Visited are required.
type Deps struct {
	Meta   meta.Store
	Blob   blob.Store
	Log    *segment.Log
	Topics *topics.Service
	IDs    *queue.IDs
	Clock  queue.Clock
	Hub    *notify.Hub
	// OnScanned hears of each topic that the backstop has been to, and when its next message is due; 0 if none waits.
	OnScanned func(m *topics.Map, next queue.Millis)
}

// Service works on the delayed indexes of all topics. Safe for concurrent use; it keeps no state that
// is not in the store.
type Service struct {
	Deps
	flights singleflight.Group
	turns   *keylock.Mutex[string]
	// left has the topics of which a claim leaves something due, if PromoteRemaining runs.
	left chan *topics.Map

	mu     sync.Mutex // guards wanted
	wanted map[string]slice
}

// New makes a Service.
func New(d Deps) *Service {
	return &Service{Deps: d, turns: keylock.New[string](), left: make(chan *topics.Map), wanted: make(map[string]slice)}
}

// PromoteAll is the backstop, for a ticker or schedule: it promotes what is due in every topic that
// ever was delayed, removes tombstones that nobody needs any more, and continues seals and fences. It goes on after a topic that
// fails; the errors are joined. Then it goes round again if more is due. next is the visible time of the first message that still waits
// anywhere, 0 if none does.
func (s *Service) PromoteAll(ctx context.Context) (promoted int, next queue.Millis, err error) {
	for {
		next = 0
		n, err := s.eachTopic(ctx, func(id queue.TopicID, name string) (int, error) {
			n, at, err := s.backstop(ctx, id, name)
			next = earlier(next, at)
			return n, err
		})
		if promoted += n; !isDue(next, s.Clock.Millis()) {
			return promoted, next, err
		}
	}
}

// eachTopic calls promote for every topic, adds up what it promoted and joins its errors.
func (s *Service) eachTopic(ctx context.Context, promote func(queue.TopicID, string) (int, error)) (promoted int, err error) {
	var errs []error
	cursor := ""
	for {
		page, more, err := s.Topics.List(ctx, "", cursor, queue.MaxPageSize)
		if err != nil {
			return promoted, errors.Join(append(errs, err)...)
		}
		for _, listed := range page {
			if listed.IsLink() {
				continue
			}
			n, err := promote(listed.Topic, listed.Name)
			promoted += n
			if err != nil {
				errs = append(errs, err)
			}
			if ctx.Err() != nil {
				return promoted, errors.Join(errs...)
			}
		}
		if more == "" {
			return promoted, errors.Join(errs...)
		}
		cursor = more
	}
}

// PromoteRemaining promotes what Promote leaves due in this process, until ctx ends. After a failure the rest waits for the
// next call of Promote.
func (s *Service) PromoteRemaining(ctx context.Context) {
	var busy sync.Map // topics that are worked on
	var all sync.WaitGroup
	defer all.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case m := <-s.left:
			if _, before := busy.LoadOrStore(m.ID(), true); before {
				continue
			}
			all.Go(func() {
				defer busy.Delete(m.ID())
				for more := true; more && ctx.Err() == nil; {
					_, next, err := s.finish(ctx, s.newer(ctx, m), slice{full: true})
					more = err == nil && isDue(next, s.Clock.Millis())
				}
			})
		}
	}
}

// finish promotes what is due now, slice by slice: so claims get their turn in between. After turnTime it leaves the rest to
// its next call, so that other topics get theirs.
func (s *Service) finish(ctx context.Context, m *topics.Map, one slice) (promoted int, next queue.Millis, err error) {
	for now := s.Clock.Millis(); ; one.full = true {
		var n int
		n, next, err = s.together(ctx, m, now, one)
		promoted += n
		if !isDue(next, now) || s.Clock.Millis() > now.Add(turnTime) {
			return promoted, next, err
		}
		m = s.newer(ctx, m)
	}
}

// newer is a topic's cached map, if there is one to be had: segments may have been split, or a purge begun.
func (s *Service) newer(ctx context.Context, m *topics.Map) *topics.Map {
	if fresh, err := s.Topics.Open(ctx, m.Name); err == nil && fresh.ID() == m.ID() {
		return fresh
	}
	return m
}

// backstop promotes one topic, and continues its seal or fence. name is one that it had.
func (s *Service) backstop(ctx context.Context, id queue.TopicID, name string) (n int, next queue.Millis, _ error) {
	m, err := s.Topics.Open(ctx, name)
	if err == nil && m.ID() != id || queue.Is(err, queue.KindNotFound) {
		m, err = s.Topics.OpenID(ctx, name, id)
	}
	if queue.Is(err, queue.KindNotFound) {
		return 0, 0, nil // deleted since it was listed
	}
	if err != nil {
		return 0, 0, err
	}
	if m.Topic.EverDelayed() && !m.Topic.Closed() {
		now := s.Clock.Millis()
		n, next, err = s.finish(ctx, m, slice{})
		err = errors.Join(err, s.sweep(ctx, m.ID(), now))
	}
	if s.OnScanned != nil {
		s.OnScanned(m, next)
	}
	again, failed := s.takeOver(ctx, m)
	return n, earlier(next, again), errors.Join(err, failed)
}

// sweep removes tombstones whose home's visible time has passed: from then on the id itself tells that
// its message is gone.
func (s *Service) sweep(ctx context.Context, topic queue.TopicID, now queue.Millis) error {
	q := meta.Range{PK: record.ForwardPK(topic), To: record.DelayedSK(now+1, ""), Limit: fullLook}
	for {
		page, err := s.Meta.Query(ctx, q)
		if err != nil {
			return err
		}
		for _, item := range page.Items {
			q.From = meta.After(item.Record.Key().SK)
			f, ok := item.Record.(*record.Forward)
			if !ok || f.Entry != "" {
				continue
			}
			_, err := s.Meta.Apply(ctx, meta.Delete{Key: f.Key(), If: meta.At(item.Version), Kind: f.Kind()})
			if _, refused := meta.AsConditionFailed(err); err != nil && !refused {
				// A lost answer too: the next sweep finds what is left.
				return err
			}
		}
		if !page.More {
			return nil
		}
	}
}

// earlier is the earlier of two times, of which 0 is none.
func earlier(a, b queue.Millis) queue.Millis {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// want adds to what the next run over a topic promotes.
func (s *Service) want(topic string, more slice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.wanted[topic]
	s.wanted[topic] = slice{all.messages + more.messages, all.full || more.full}
}

// take gives what a run is to promote.
func (s *Service) take(topic string) slice {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer delete(s.wanted, topic)
	return s.wanted[topic]
}

func tooBusy(op, subject string, cause error) error {
	return &queue.Error{
		Op: op, Subject: subject, Kind: queue.KindConflict, Err: cause,
		Message: "others keep changing it; try again",
	}
}

// pause waits before try n+1 after a store's refusal to work.
func (s *Service) pause(ctx context.Context, n int) error {
	err := queue.Backoff{First: 5 * time.Millisecond, Last: 200 * time.Millisecond}.Wait(ctx, n, s.IDs.Jitter)
	if err != nil {
		return &queue.Error{Op: "wait", Kind: queue.KindCanceled, Err: err}
	}
	return nil
}
