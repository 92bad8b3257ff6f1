// Package readers tells those who read a topic as a log which segments to read: alone, with nothing stored, or as the members of a
// group, which share the segments and keep checkpoints. The messages themselves come from internal/engine/consume.
//
// Vocabulary: a segment is pending until it was read to its end, and ready once no older pending segment has any of its slots; a
// lease is a member's right to a ready segment; a share is how many leases a member should have; a beat is the version of a
// member's record.
//
// Invariants:
//   - A segment has at most one lease. Leases and members come and go only in a transaction with the group's record.
//   - A checkpoint is a conditional put of the record that has the lease, so none is stored after the lease has ended.
//     Checkpoints only grow, and stay within their segment.
//   - A member is removed when another says that it has seen the same beat for a whole lease time, and the beat is still that.
//     This is the rule of internal/store/lease, with a member as the observer: a server remembers nothing between calls.
//   - No segment is pending only if the topic is sealed and was read to its end.
//   - A checkpoint that passes dropped messages is stored in one transaction with their count.
//   - Every call can be repeated.
//
// Traps: a name may come to mean another topic, and a fork has the segment ids of its parent. So each call with offsets says which
// topic they belong to.
//
// Non-goals: retries or dead letters of single messages; holding back retention; balancing by load.
package readers

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxTries bounds how often a call begins again because a record has changed.
const maxTries = 8

// Deps are what a Service stands on. All are required.
type Deps struct {
	Meta   meta.Store
	Topics *topics.Service
	Hub    *notify.Hub
	IDs    *queue.IDs
	Clock  queue.Clock
}

// Service serves readers and their groups. Safe for concurrent use.
type Service struct {
	Deps
	// turns has the calls of this process that have collided at a record go on one after another.
	turns *keylock.Mutex[meta.Key]
}

// New makes a Service.
func New(d Deps) *Service { return &Service{Deps: d, turns: keylock.New[meta.Key]()} }

// Topic is a name, and the id of the topic that the caller knows by it.
type Topic struct {
	Name string
	ID   queue.TopicID
}

// CheckTopic fails with CodeTopicReplaced unless the name means the topic of that id. It costs nothing while the map is cached.
func (s *Service) CheckTopic(ctx context.Context, t Topic) error {
	_, err := s.open(ctx, t)
	return err
}

func (s *Service) open(ctx context.Context, t Topic) (*topics.Map, error) {
	if !queue.ValidID(string(t.ID)) {
		return nil, queue.Invalid("topic_id", nil, "is not a topic id")
	}
	m, err := s.Topics.Open(ctx, t.Name)
	if err != nil || m.ID() == t.ID {
		return m, err
	}
	return s.reload(ctx, t) // the caller may know better
}

func (s *Service) reload(ctx context.Context, t Topic) (*topics.Map, error) {
	m, err := s.Topics.Reload(ctx, t.Name)
	if err == nil && m.ID() != t.ID {
		return nil, &queue.Error{
			Op: "read topic", Subject: t.Name, Kind: queue.KindConflict, Code: queue.CodeTopicReplaced,
			Message: "the name means another topic by now",
		}
	}
	return m, err
}

// persist calls try, with n from 0, until the store does not refuse it.
func (s *Service) persist(ctx context.Context, key meta.Key, try func(n int) error) error {
	if err := try(0); !refused(err) {
		return err
	}
	// From here on an error cannot say that nothing was changed: the store's client may have resent a write, which refused itself.
	unlock, err := s.turns.Lock(ctx, key)
	if err != nil {
		return queue.Unsure(canceled(ctx), true)
	}
	defer unlock()
	wait := queue.Backoff{First: 5 * time.Millisecond, Last: 100 * time.Millisecond}
	for n := 1; n < maxTries; n++ {
		if err := try(n); !refused(err) {
			return queue.Unsure(err, true)
		}
		if wait.Wait(ctx, n-1, s.IDs.Jitter) != nil {
			return queue.Unsure(canceled(ctx), true)
		}
	}
	return &queue.Error{Op: "change reader group", Subject: key.String(), Kind: queue.KindConflict, Message: "others keep changing it"}
}

func refused(err error) bool {
	_, is := meta.AsConditionFailed(err)
	return is && !queue.Is(err, queue.KindOutcomeUnknown)
}

func canceled(ctx context.Context) error {
	return &queue.Error{Op: "serve reader", Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}
