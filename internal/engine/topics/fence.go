package topics

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Fence makes the holder of token the topic's only writer: after it has returned nil, no produce call with another token or
// with none succeeds. An empty token lifts the fence. ifToken, unless nil, is the token that the topic must have now; empty for
// none. If the topic has token already, the call only finishes what an earlier one left. epoch counts the changes of the token.
//
// Delayed messages that wait are still promoted. Fencing a topic that ever delayed, and has no fence, takes a little more than
// MapLease.
//
// Errors: Fenced if ifToken is not the topic's; Sealed; NotFound with CodeTopicNotFound; Invalid (field "token"); the store's.
func (s *Service) Fence(ctx context.Context, name, token string, ifToken *string) (epoch uint64, err error) {
	const op = "fence topic"
	if token != "" {
		if err := queue.ValidateToken("token", token, queue.MaxFenceTokenBytes); err != nil {
			return 0, err
		}
	}
	var m *Map
	err = s.commit(ctx, op, name, func() (_ []meta.Op, err error) {
		if m, err = s.Reload(ctx, name); err != nil {
			return nil, err
		}
		epoch = m.Topic.FenceEpoch
		if err := m.CheckWriter(op, token); !queue.Is(err, queue.KindFenced) {
			return nil, err
		}
		if ifToken != nil {
			if refused, ok := errors.AsType[*queue.Error](m.CheckWriter(op, *ifToken)); ok {
				refused.Field, refused.Message = "if", fmt.Sprintf("is not the token that the topic has now (epoch %d)", epoch)
				return nil, refused
			}
		}
		epoch++
		topic := m.Topic.Revised(s.clock.Millis())
		topic.FencingTokenHash, topic.FenceEpoch, topic.Pending = topic.HashFencingToken(token), epoch, record.StepRaiseFence
		if m.Topic.Pending == record.StepBlockDelayed || topic.EverDelayed() && !m.Topic.Fenced() {
			topic.Pending = record.StepBlockDelayed
		}
		return []meta.Op{s.putAt(topic, m.Version)}, nil
	})
	if err == nil {
		err = s.settleAfter(ctx, m)
	}
	if err != nil {
		return 0, err
	}
	return epoch, nil
}

// CheckWriter is nil if the topic takes messages of a writer with that token, empty for none. Errors: Sealed; Fenced, with the
// current epoch.
func (m *Map) CheckWriter(op, token string) error {
	t, why := m.Topic, "the token is not that of the topic's exclusive writer"
	switch {
	case t.State != record.TopicOpen:
		return &queue.Error{Op: op, Subject: m.Name, Kind: queue.KindSealed, Code: queue.CodeTopicSealed, Message: "the topic is sealed"}
	case t.FencingTokenHash == t.HashFencingToken(token):
		return nil
	case token == "":
		why = "the topic has an exclusive writer, and the call has no token"
	case !t.Fenced():
		why = "the call has a token, and the topic has no fence"
	}
	return &queue.Error{
		Op: op, Subject: m.Name, Kind: queue.KindFenced, Code: queue.CodeFenced, Current: &queue.Current{Epoch: t.FenceEpoch},
		Message: fmt.Sprintf("%s (epoch %d)", why, t.FenceEpoch),
	}
}
