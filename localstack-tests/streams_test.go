//go:build localstack

package localstack

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// stream is a topic with the subscription s and the messages a, b and c.
type stream struct {
	*client.Client
	t    *testing.T
	name string
	// last is the id of c.
	last client.MessageID
}

// streams uses each log operation through API Gateway, where each function has its own caches and permissions.
func streams(t *testing.T, d *deployment) {
	c := sdkClient(t, d)
	defer c.Close()
	for name, part := range map[string]func(*stream, context.Context){
		"seal": (*stream).sealed, "truncate": (*stream).truncated, "rename": (*stream).renamed, "link": (*stream).linked,
		"fork": (*stream).forked, "fence": (*stream).fenced, "status": (*stream).described,
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			s := &stream{Client: c, t: t, name: "streams." + name}
			s.ok(c.CreateTopic(ctx, s.name, client.TopicConfig{Delays: client.Of(client.DelaysAllowed)}))
			s.ok(c.CreateSubscription(ctx, s.name, "s", client.SubscriptionConfig{}))
			results, err := c.Produce(ctx, s.name, plainMessages("a", "b", "c"), client.Guard{})
			s.ok(results, err)
			s.last = results[2].ID
			part(s, ctx)
		})
	}
}

func plainMessages(texts ...string) (out []client.Message) {
	for _, text := range texts {
		out = append(out, client.Message{Body: []byte(text)})
	}
	return out
}

func (s *stream) ok(value any, err error) {
	s.t.Helper()
	if results, is := value.([]client.Result); is && err == nil {
		err = results[0].Err
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *stream) wantRejected(ctx context.Context, guard client.Guard, want error) {
	s.t.Helper()
	results, err := s.Produce(ctx, s.name, plainMessages("refused"), guard)
	if err == nil {
		err = results[0].Err
	}
	if !errors.Is(err, want) {
		s.t.Errorf("produced with %v, want %v", err, want)
	}
}

// has consumes from the subscription s of a topic until it has received the expected number of messages.
func (s *stream) has(ctx context.Context, topic string, want ...string) {
	s.t.Helper()
	var got []string
	for len(got) < len(want) {
		messages, err := s.Claim(ctx, topic, "s", client.ClaimOptions{Wait: time.Second})
		s.ok(nil, err)
		var receipts []client.Receipt
		for _, m := range messages {
			got, receipts = append(got, string(m.Body)), append(receipts, m.Receipt)
		}
		if len(receipts) > 0 {
			s.ok(s.Ack(ctx, topic, "s", receipts))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Errorf("%s has %q, want %q", topic, got, want)
	}
}

// another creates another topic with the subscription s.
func (s *stream) another(ctx context.Context) string {
	s.t.Helper()
	name := s.name + "2"
	s.ok(s.CreateTopic(ctx, name, client.TopicConfig{}))
	s.ok(s.CreateSubscription(ctx, name, "s", client.SubscriptionConfig{}))
	return name
}

func (s *stream) sealed(ctx context.Context) {
	dead := s.another(ctx)
	s.ok(s.UpdateSubscription(ctx, s.name, "s", client.SubscriptionConfig{MaxDeliveries: client.Of(5), DeadLetterTopic: &dead}))
	s.ok(s.Produce(ctx, s.name, []client.Message{{Body: []byte("late"), Delay: client.Of(10 * time.Minute)}}, client.Guard{}))
	s.ok(s.SealTopic(ctx, s.name, client.SealOptions{DeadLetter: true}))
	s.wantRejected(ctx, client.Guard{}, client.ErrTopicSealed)
	s.has(ctx, dead, "late")
	s.has(ctx, s.name, "a", "b", "c")
	if _, err := s.Claim(ctx, s.name, "s", client.ClaimOptions{Wait: 15 * time.Second}); !errors.Is(err, client.ErrEndOfTopic) {
		s.t.Errorf("a claim at the end: %v", err)
	}
}

func (s *stream) truncated(ctx context.Context) {
	st, err := s.TruncateTopic(ctx, s.name, client.Position{Message: s.last})
	if err != nil || st.Start[s.last.Segment] != s.last.Offset {
		s.t.Fatalf("%+v, %v", st, err)
	}
	s.has(ctx, s.name, "c")
}

func (s *stream) renamed(ctx context.Context) {
	s.ok(s.RenameTopic(ctx, s.name, s.name+"2", client.RenameOptions{LeaveLink: true}))
	s.ok(s.Produce(ctx, s.name, plainMessages("d"), client.Guard{}))
	s.has(ctx, s.name+"2", "a", "b", "c", "d")
}

func (s *stream) linked(ctx context.Context) {
	live, green := s.name+".live", s.another(ctx)
	s.ok(s.SetLink(ctx, live, s.name))
	s.has(ctx, live, "a", "b", "c")
	s.ok(s.SetLink(ctx, live, green))
	s.ok(s.Produce(ctx, green, plainMessages("d"), client.Guard{}))
	s.has(ctx, live, "d")
	if link, err := s.GetLink(ctx, live); err != nil || link.Target != green {
		s.t.Errorf("%+v, %v", link, err)
	}
	s.ok(nil, s.DeleteLink(ctx, live))
}

func (s *stream) forked(ctx context.Context) {
	fork := s.name + "2"
	s.ok(s.ForkTopic(ctx, s.name, fork, client.ForkOptions{At: &client.Position{Message: s.last}}))
	s.ok(s.Produce(ctx, fork, plainMessages("own"), client.Guard{}))
	s.ok(nil, s.DeleteTopic(ctx, s.name))
	s.ok(s.CreateSubscription(ctx, fork, "s", client.SubscriptionConfig{}))
	s.has(ctx, fork, "a", "b", "own")
	if st, err := s.GetTopic(ctx, fork); err != nil || st.Fork == nil || !st.Fork.ParentDeleted {
		s.t.Errorf("%+v, %v", st, err)
	}
}

func (s *stream) fenced(ctx context.Context) {
	const token = "writer 1, 100%"
	s.ok(s.FenceTopic(ctx, s.name, token, client.FenceOptions{}))
	s.wantRejected(ctx, client.Guard{}, client.ErrFenced)
	guard := client.Guard{Fence: token, ExpectedOffset: &client.Offsets{s.last.Segment: 3}}
	s.ok(s.Produce(ctx, s.name, plainMessages("d"), guard))
	s.wantRejected(ctx, guard, client.ErrOffsetMismatch)
	s.ok(s.Produce(ctx, s.name, plainMessages("e"), client.Guard{Fence: token}))
	s.has(ctx, s.name, "a", "b", "c", "d", "e")
}

func (s *stream) described(ctx context.Context) {
	st, err := s.GetTopic(ctx, s.name)
	if err != nil || st.OldestAt == 0 || st.NewestAt != st.OldestAt {
		s.t.Fatalf("%+v, %v", st, err)
	}
	patch := client.TopicPatch{Attributes: map[string]*string{"schema": client.Of("2")}, IfModifiedAt: st.ModifiedAt}
	s.ok(s.UpdateTopic(ctx, s.name, patch))
	if _, err := s.UpdateTopic(ctx, s.name, patch); !errors.Is(err, client.ErrConflict) {
		s.t.Errorf("the same patch again: %v", err)
	}
}
