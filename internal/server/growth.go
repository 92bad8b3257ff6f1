package server

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	// growthEvery is how old the figures of topics that grow without bound may be. Where reads cost money that is the server's age
	// at the last reading, up to paidGrowthEvery: most topics of a new deployment come soon after its start.
	growthEvery     = time.Minute
	paidGrowthEvery = time.Hour
	// growthTimeout bounds how long a scrape, or the line at the start, waits for them.
	growthTimeout = 5 * time.Second
)

// growth is what unbounded topics keep, as it was last read.
type growth struct {
	s      *Server
	topics *topics.Service
	began  time.Time

	mu   sync.Mutex // guards what follows, for a whole reading
	last topics.Growth
	at   time.Time
}

// read gives the figures; known is false as long as no reading has succeeded.
func (g *growth) read(ctx context.Context) (sum topics.Growth, known bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	every := growthEvery
	if g.s.o.Fleet {
		every = min(max(every, g.at.Sub(g.began)), paidGrowthEvery)
	}
	if !g.at.IsZero() && time.Since(g.at) < every {
		return g.last, true
	}
	ctx, cancel := context.WithTimeout(ctx, growthTimeout)
	defer cancel()
	sum, err := g.topics.Growth(ctx)
	if err != nil {
		if ctx.Err() == nil {
			g.s.o.Logger.Warn("measure the topics that grow without bound", "error", err)
		}
		return g.last, !g.at.IsZero()
	}
	g.last, g.at = sum, time.Now()
	return sum, true
}

// announce logs one line if there are unbounded topics.
func (g *growth) announce(ctx context.Context) {
	if sum, _ := g.read(ctx); sum.Topics > 0 {
		g.s.o.Logger.Info("topics grow without bound: to limit one, run spillway topic update TOPIC --retention-age 30d",
			"topics", sum.Topics, "bytes", sum.Bytes, "largest", sum.Largest)
	}
}

// Describe implements prometheus.Collector, as an unchecked one.
func (g *growth) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (g *growth) Collect(out chan<- prometheus.Metric) {
	sum, known := g.read(context.Background())
	if !known {
		return // 0 would say that there are none
	}
	for _, one := range []struct {
		name, help string
		value      float64
	}{
		{"spillway_unbounded_topics", "Topics with messages that nothing limits: no retention, and no compaction by key. Read once a minute; with --aws less and less often, down to once an hour.", float64(sum.Topics)},
		{"spillway_unbounded_topics_bytes", "Size of the message bodies that these topics keep.", float64(sum.Bytes)},
	} {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(one.name, one.help, nil, nil), prometheus.GaugeValue, one.value)
	}
}

// retention counts what this process dropped.
type retention struct {
	messages, bytes *prometheus.CounterVec
	unread          prometheus.Counter
}

func newRetention() *retention {
	byReason := []string{"reason"}
	return &retention{
		messages: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_dropped_messages_total", Help: "Messages that retention dropped in this process, by reason: age, bytes, consumed, or ttl for expired ones.",
		}, byReason),
		bytes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_dropped_bytes_total", Help: "Size of their bodies.",
		}, byReason),
		unread: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "spillway_dropped_unread_messages_total", Help: "How many of them subscriptions had not finished, summed over the subscriptions.",
		}),
	}
}

func (r *retention) dropped(by map[record.DropReason]record.Dropped, unread uint64) {
	for reason, d := range by {
		r.messages.WithLabelValues(string(reason)).Add(float64(d.Messages))
		r.bytes.WithLabelValues(string(reason)).Add(float64(d.Bytes))
	}
	r.unread.Add(float64(unread))
}
