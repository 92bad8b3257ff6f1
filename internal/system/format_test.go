package system_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// levelReads counts the reads of the format level.
type levelReads struct {
	meta.Store
	count atomic.Int64
}

func (s *levelReads) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if key == record.FormatKey() {
		s.count.Add(1)
	}
	return s.Store.Get(ctx, key)
}

func TestProcessReadsTheLatestFormatLevelOnce(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		testsys.Simulate(t, system.Deps{Profile: testsys.Profile(t)}, func(s *testsys.System) {
			ctx := s.T.Context()
			s.Must(record.InitFormatLevel(ctx, s.Records, s.IDs))
			reads := &levelReads{Store: s.Records}
			s.Restart(testsys.WithMeta(reads))

			s.CreateTopic("orders", topics.Config{})
			s.Subscribe("orders", "billing", topics.SubscriptionConfig{})
			s.Send("orders", produce.Message{Body: []byte("x")})
			s.Must(s.Diagnose.Dismiss(ctx, "orders", "billing", wire.ProblemDropped))
			s.Must(s.Topics.Pause(ctx, "orders", true))
			s.Must(s.Topics.Pause(ctx, "orders", false))
			m := s.Topic("orders")
			s.Presence.List(ctx, reads, m, m.Subscriptions["billing"])

			if n := reads.count.Load(); n != 1 {
				s.T.Errorf("%d reads of the level, want 1", n)
			}
		})
	})
}

func TestDamagedFormatLevelIsReported(t *testing.T) {
	testsys.Simulate(t, system.Deps{Profile: system.Embedded()}, func(s *testsys.System) {
		s.Must(record.InitFormatLevel(s.T.Context(), s.Records, s.IDs))
		s.CreateTopic("orders", topics.Config{})
		s.Records.Damage(record.FormatKey())
		s.Restart()

		s.Send("orders", produce.Message{Body: []byte("x")})

		found, err := s.Damage.Find(s.T.Context(), 2, func(meta.Key) bool { return true })
		if err != nil || len(found) != 1 || found[0] != record.FormatKey() {
			s.T.Errorf("damaged records: %v, %v", found, err)
		}
	})
}
