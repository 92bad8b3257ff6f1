package server

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/spillway-mq/spillway/internal/jobs/maintenance"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/damage"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// metrics holds the server's Prometheus metrics whose labels are routes and operations. Metrics by topic need a bound
// on their series; see topicGatherer.
type metrics struct {
	registry *prometheus.Registry
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
	bytes    *prometheus.CounterVec
	rejected *prometheus.CounterVec
	changes  *prometheus.CounterVec
	hot      prometheus.Gauge

	failovers    prometheus.Counter
	peerCalls    *prometheus.CounterVec
	forwarding   *prometheus.HistogramVec
	triggerCalls *prometheus.HistogramVec
	drops        *dropMetrics
	traffic      *traffic

	// series maps requestLabels to *requestSeries, because a lookup in a vector validates and hashes each label.
	series sync.Map
}

type requestLabels struct {
	route, method string
	status        int
	code          queue.Code
}

// requestSeries is the series that a request with certain labels updates.
type requestSeries struct {
	requests, received, sent prometheus.Counter
	seconds                  prometheus.Observer
}

// newMetrics creates and registers the metrics. storeMetrics may be nil.
func newMetrics(counts *meter.Meter, storeMetrics prometheus.Collector, version string) *metrics {
	m := &metrics{
		registry:  prometheus.NewRegistry(),
		peerCalls: newPeerCalls(), forwarding: newForwardingTime(), triggerCalls: newTriggerCalls(), drops: newDropMetrics(), traffic: newTraffic(),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_http_requests_total", Help: "HTTP requests served, by route, method, status and error code.",
		}, []string{"route", "method", "status", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "spillway_http_request_duration_seconds",
			Help:    "Time from a request's arrival to the end of its response, including the wait of long polls.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20},
		}, []string{"route", "method"}),
		bytes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_http_body_bytes_total", Help: "Bytes of request and response bodies.",
		}, []string{"direction"}),
		rejected: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_rejected_sends_total", Help: "Messages rejected in a send, by error code. A send that fails as a whole counts as one.",
		}, []string{"code"}),
		changes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_segment_changes_total", Help: "Segment splits and merges that this process made as the leader, by action.",
		}, []string{"action"}),
		failovers: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "spillway_failovers_total", Help: "Promotions of a database standby that this process has followed.",
		}),
		hot: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "spillway_hot_segments",
			Help: "Loaded segments whose load is nearly all on one slot, as of this process's last run as the leader.",
		}),
	}
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "spillway_build_info", Help: "1, with the version as label.", ConstLabels: prometheus.Labels{"version": version},
	})
	info.Set(1)
	m.registry.MustRegister(
		m.requests, m.seconds, m.bytes, m.rejected, m.changes, m.hot, info, &storeCollector{counts},
		m.failovers, m.peerCalls, m.forwarding, m.triggerCalls, m.drops.messages, m.drops.bytes, m.drops.unread,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	if storeMetrics != nil {
		m.registry.MustRegister(storeMetrics)
	}
	return m
}

func (m *metrics) observe(o rest.Observation) {
	s := m.seriesOf(requestLabels{o.Route, o.Method, o.Status, o.Code})
	s.requests.Inc()
	s.seconds.Observe(o.Duration.Seconds())
	s.received.Add(float64(o.Received))
	s.sent.Add(float64(o.Sent))
	for code, n := range o.RejectedSends {
		m.rejected.WithLabelValues(string(code)).Add(float64(n))
	}
}

func (m *metrics) seriesOf(l requestLabels) *requestSeries {
	if s, ok := m.series.Load(l); ok {
		return s.(*requestSeries)
	}
	s := &requestSeries{
		requests: m.requests.WithLabelValues(l.route, l.method, strconv.Itoa(l.status), string(l.code)),
		seconds:  m.seconds.WithLabelValues(l.route, l.method),
		received: m.bytes.WithLabelValues("received"),
		sent:     m.bytes.WithLabelValues("sent"),
	}
	m.series.Store(l, s)
	return s
}

// observeScaling records the result of a run of the scaler.
func (m *metrics) observeScaling(r scale.Report) {
	m.changes.WithLabelValues(string(record.ActionSplit)).Add(float64(r.Splits))
	m.changes.WithLabelValues(string(record.ActionMerge)).Add(float64(r.Merges))
	if r.Led {
		m.hot.Set(float64(r.HotSegments))
	}
}

// handler serves the metrics of the registry together with those of the topics.
func (m *metrics) handler(topics *topicGatherer) http.Handler {
	return promhttp.HandlerFor(prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		w := seriesWriter{families: make(map[string]*dto.MetricFamily)}
		var gathering sync.WaitGroup
		gathering.Go(func() { topics.write(w) }) // concurrently, so that the timeouts do not add up
		all, err := m.registry.Gather()
		gathering.Wait()
		topics.writeServerProblems(w)
		all = slices.AppendSeq(all, maps.Values(w.families))
		slices.SortFunc(all, func(a, b *dto.MetricFamily) int { return strings.Compare(a.GetName(), b.GetName()) })
		return all, err
	}), promhttp.HandlerOpts{})
}

// storeCollector exports the counts of store operations.
type storeCollector struct{ counts *meter.Meter }

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked, because the
// operations are not known in advance.
func (c *storeCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *storeCollector) Collect(out chan<- prometheus.Metric) {
	byOp := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"operation"}, nil)
	}
	ops := byOp("spillway_store_operations_total", "Operations on the stores.")
	failures := byOp("spillway_store_errors_total", "Operations on the stores that failed.")
	conditionFailures := byOp("spillway_store_refusals_total", "Conditional operations whose condition did not hold.")
	for _, row := range c.counts.Snapshot().Rows {
		out <- prometheus.MustNewConstMetric(ops, prometheus.CounterValue, float64(row.Ops), row.Op)
		out <- prometheus.MustNewConstMetric(failures, prometheus.CounterValue, float64(row.Errors), row.Op)
		out <- prometheus.MustNewConstMetric(conditionFailures, prometheus.CounterValue, float64(row.Refusals), row.Op)
	}
}

// generationCollector exports the metrics of a server's current generation.
type generationCollector struct{ s *Server }

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked.
func (generationCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. The collectors run concurrently, so that their timeouts do not add up.
func (c generationCollector) Collect(out chan<- prometheus.Metric) {
	var collecting sync.WaitGroup
	for _, collector := range c.s.current().collectors {
		collecting.Go(func() { collector.Collect(out) })
	}
	collecting.Wait()
}

// damageCounter exports how often the process has encountered a damaged record.
func damageCounter(tracker *damage.Tracker) prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "spillway_damaged_record_reads_total", Help: "Reads of metadata records that could not be decoded.",
	}, func() float64 { return float64(tracker.Reads()) })
}

// readyGauge exports the result of /readyz, which Prometheus cannot tell from a successful scrape.
func (s *Server) readyGauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "spillway_ready", Help: "1 if /readyz succeeds, else 0."}, func() float64 {
		if s.ready(context.Background()) != nil {
			return 0
		}
		return 1
	})
}

// overdueCollector reports the kinds of background work that are overdue.
type overdueCollector struct{ maintenance *maintenance.Service }

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked.
func (overdueCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c overdueCollector) Collect(out chan<- prometheus.Metric) {
	overdue, err := c.maintenance.Overdue(context.Background())
	if err != nil {
		return // zeros would claim that nothing is overdue
	}
	desc := prometheus.NewDesc("spillway_work_overdue", "1 if this kind of background work is overdue, else 0.", []string{"work"}, nil)
	for _, kind := range maintenance.OverdueKinds() {
		value := 0.0
		if slices.Contains(overdue, kind) {
			value = 1
		}
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, kind)
	}
}
