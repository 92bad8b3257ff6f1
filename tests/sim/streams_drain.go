package sim

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// drain checks that each topic still has every message that it has not dropped: first through its subscription, and
// then by reading, after other topics have been deleted and all grace periods have passed.
func (s *streams) drain() {
	w := s.w
	steps := []func(){
		w.promoteAll, w.runLeader, func() { s.eachTopic(s.consumeAll) }, s.checkRepeatable, s.resolveAll, s.checkWrites, w.fsck,
		s.removeRandom, w.reclaimAll, func() { s.eachTopic(s.readWhole) }, s.resolveAll, w.fsck, s.completeHistory,
	}
	for _, step := range steps {
		if w.result.Finding == nil {
			step()
		}
	}
}

func (s *streams) eachTopic(do func(name string, t *stream)) {
	for _, spec := range s.topics {
		if t := s.byID[s.topicID(spec.name)]; t.live() && s.w.result.Finding == nil {
			do(spec.name, t)
		}
	}
}

// await runs the scheduler until the only op has ended, and checks that it succeeded.
func (s *streams) await() bool {
	o := s.w.ops[0]
	s.w.runUntilIdle()
	if s.w.result.Finding == nil && o.err != nil {
		s.w.violation("drain", "%s fails after faults have stopped: %v", o.description, o.err)
	}
	return s.w.result.Finding == nil && o.err == nil
}

// consumeAll claims until the subscription has received everything and, if the topic is sealed, reports the end. Some
// claims are empty, because each one clears only a limited amount of dropped messages.
func (s *streams) consumeAll(name string, t *stream) {
	const enough = 60
	for empty := 0; empty < enough; {
		got := s.claimFrom(name, 500)
		if !s.await() {
			return
		}
		if len(got.Deliveries) > 0 {
			s.acknowledge(name, receiptsOf(got.Deliveries)...)
			s.await()
			continue
		}
		if len(s.unfinished(t)) == 0 && got.End == (t.State == record.TopicSealed) {
			return
		}
		empty++
		time.Sleep(3 * time.Second)
	}
	s.w.violation("drain", "the subscription of %s, which is %v with %q pending, does not reach the end; unfinished: %v",
		t.ID, t.State, t.Pending, s.unfinished(t))
}

func (s *streams) unfinished(t *stream) (out []queue.MessageID) {
	for _, v := range t.views {
		for off := v.start; off < v.end; off++ {
			if id := (queue.MessageID{Segment: v.ID, Offset: off}); !t.acked[id] && !s.pastRetention(t, &v.log.msgs[off]) {
				out = append(out, id)
			}
		}
	}
	return out
}

func (s *streams) readWhole(name string, t *stream) {
	for _, v := range t.views {
		for from := queue.Offset(0); max(from, v.start) < v.end; {
			got := s.read(name, v, from, queue.MaxPageSize)
			if !s.await() || got.Next <= from {
				return
			}
			from = got.Next
		}
	}
}

// checkRepeatable repeats a fork and a rename. A repetition may be rejected if it races with other calls, but here it
// must succeed.
func (s *streams) checkRepeatable() {
	const first, second = "y", "z"
	name, leaveLink := s.name(), s.w.rng.IntN(2) == 0
	if t := s.topicByName[name]; t == nil || t.Depth == queue.MaxForkDepth {
		return
	}
	s.topics = append(s.topics, &topicSpec{name: first}, &topicSpec{name: second})
	for i := range 4 {
		if i < 2 {
			s.fork(name, first, topics.Start{Kind: topics.StartLatest})
		} else {
			s.rename(first, second, leaveLink)
		}
		if !s.await() {
			return
		}
	}
}

// resolveAll records what each name resolves to, and checks the message count of its topic.
func (s *streams) resolveAll() {
	for _, spec := range s.topics {
		var st topics.Status
		s.start("status "+spec.name, func(ctx context.Context, sys *system.System) (err error) {
			st, err = sys.Topics.Status(ctx, spec.name)
			return err
		}, func(c *streamCall, err error) {
			s.recordNameError(c, err, history.Resolve, c.name, "")
			if err != nil {
				return
			}
			s.recordNaming(c, history.Resolve, c.name, st.ID())
			var have uint64
			for _, v := range s.byID[st.ID()].views {
				have += uint64(v.end - v.start)
			}
			if st.Messages != have {
				s.w.violation("counts", "%s counts %d messages, but has %d", st.ID(), st.Messages, have)
			}
		})
		s.w.runUntilIdle()
	}
}

func (s *streams) removeRandom() {
	s.eachTopic(func(name string, _ *stream) {
		if s.w.rng.IntN(3) == 0 {
			s.remove(name)
			s.await()
		}
	})
}
