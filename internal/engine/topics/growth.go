package topics

import (
	"context"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Unbounded reports whether nothing limits what the topic keeps. One that drops what was consumed keeps everything while there is
// no subscription or too many, and one with a default ttl nothing for ever.
func (m *Map) Unbounded() bool {
	c, n := m.Topic.Config, len(m.Subscriptions)
	finishes := c.Retention.Consumed > 0 && n > 0 && n <= queue.MaxRetentionSubscriptions
	return c.Compaction == "" && c.DefaultTTL == 0 && c.Retention.Age == 0 && c.Retention.Bytes == 0 && !finishes
}

// Growth says how much the unbounded topics keep.
type Growth struct {
	Topics int
	Bytes  uint64
	// Largest is the one that keeps the most.
	Largest string
	largest uint64
}

// maxGrowth bounds the topics that Growth looks at.
const maxGrowth = 1_000

// Growth sums up the unbounded ones of the first thousand topics, without empty ones. A topic costs about three reads.
func (s *Service) Growth(ctx context.Context) (Growth, error) {
	names, _, err := s.List(ctx, "", "", maxGrowth)
	if err != nil {
		return Growth{}, err
	}
	var mu sync.Mutex // guards sum
	var sum Growth
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for _, name := range names {
		if name.IsLink() {
			continue
		}
		g.Go(func() error {
			m, err := s.Open(gctx, name.Name)
			var st Status
			if err == nil && m.Unbounded() {
				st, err = s.status(gctx, m)
			}
			if queue.Is(err, queue.KindNotFound) {
				return nil // deleted since
			}
			if err != nil || st.Bytes == 0 {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			sum.Topics++
			sum.Bytes += st.Bytes
			if st.Bytes > sum.largest || st.Bytes == sum.largest && name.Name < sum.Largest {
				sum.Largest, sum.largest = name.Name, st.Bytes
			}
			return nil
		})
	}
	err = g.Wait()
	return sum, err
}
