package compact_test

import (
	"reflect"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (f *folder) forkFamily() {
	f.forkTopic("t", "child")
	f.forkTopic("t", "sibling")
	f.forkTopic("child", "grandchild")
}

func (f *folder) holders(s *compact.Service, topic string) (compact.Holders, error) {
	m := f.Topic(topic)
	return s.Holders(f.T.Context(), m.Topic, m.Lineage)
}

func TestHoldersNameTheTopicsThatShareBodies(t *testing.T) {
	for name, tc := range map[string]struct {
		topic, deleted string
		want           compact.Holders
	}{
		"root":                {"t", "", compact.Holders{Forks: []string{"child", "grandchild", "sibling"}}},
		"fork":                {"child", "", compact.Holders{Forks: []string{"grandchild"}, Ancestor: true}},
		"deleted fork":        {"t", "child", compact.Holders{Forks: []string{"grandchild", "sibling"}}},
		"deleted root":        {"child", "t", compact.Holders{Forks: []string{"grandchild", "sibling"}}},
		"deleted parent":      {"grandchild", "child", compact.Holders{Ancestor: true}},
		"deleted grandparent": {"grandchild", "t", compact.Holders{Ancestor: true}},
	} {
		t.Run(name, func(t *testing.T) {
			inFolder(t, topics.Config{}, func(f *folder) {
				f.forkFamily()
				if tc.deleted != "" {
					f.remove(tc.deleted)
				}
				got, err := f.holders(f.Compact, tc.topic)
				slices.Sort(got.Forks)
				if err != nil || !reflect.DeepEqual(got, tc.want) {
					f.T.Errorf("got %+v, %v; want %+v", got, err, tc.want)
				}
			})
		})
	}
}

func TestHoldersIncludeURLsAndBackups(t *testing.T) {
	inFolder(t, topics.Config{}, func(f *folder) {
		f.Subscribe("t", "sub", topics.SubscriptionConfig{})
		f.Send("t", large(1)...)
		f.claimURL()
		end := f.Compact.InUse.BeginBackup()
		defer end()
		if got, err := f.holders(f.Compact, "t"); err != nil || !got.Backup || got.URLsUntil < f.Millis().Add(queue.PresignTTL) {
			f.T.Errorf("got %+v, %v", got, err)
		}
	})
}

func TestHoldersReportEachFailedStoreCall(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		inFolder(t, topics.Config{}, func(f *folder) {
			f.forkFamily()
			_, err := f.holders(f.NewProcess(testsys.WithFaults(plan)).Compact, "child")
			f.wantReported(plan, err)
		})
	}, fault.FailBefore)
}
