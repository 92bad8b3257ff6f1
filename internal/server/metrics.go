package server

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// metrics are the server's figures for Prometheus. Their labels are routes and operations. Those by topic need a bound: see counts.
type metrics struct {
	registry *prometheus.Registry
	calls    *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
	bytes    *prometheus.CounterVec
	changes  *prometheus.CounterVec
	hot      prometheus.Gauge
}

// newMetrics makes them; figures are the stores' own, and may be nil.
func newMetrics(counts *meter.Meter, figures prometheus.Collector, oldestAge func() float64, version string) *metrics {
	m := &metrics{
		registry: prometheus.NewRegistry(),
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_http_requests_total", Help: "API calls answered, by route, method, status and error code.",
		}, []string{"route", "method", "status", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "spillway_http_request_duration_seconds", Help: "Time from a call's arrival to the end of its answer; long polls wait in it.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20},
		}, []string{"route", "method"}),
		bytes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_http_body_bytes_total", Help: "Bytes of request and answer bodies.",
		}, []string{"direction"}),
		changes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "spillway_segment_changes_total", Help: "Changes of segments that this process made as the leader, by action.",
		}, []string{"action"}),
		hot: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "spillway_hot_segments",
			Help: "Segments of topics under load, nearly all of whose load is of one slot, when this process last looked as the leader.",
		}),
	}
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "spillway_build_info", Help: "1, with the version as label.", ConstLabels: prometheus.Labels{"version": version},
	})
	info.Set(1)
	age := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "spillway_oldest_message_age_seconds",
		Help: "For how long the oldest message that may be claimed, and is not, has been visible, over all subscriptions; 0 if there is none.",
	}, oldestAge)
	m.registry.MustRegister(
		m.calls, m.seconds, m.bytes, m.changes, m.hot, info, &storeCollector{counts}, age,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	if figures != nil {
		m.registry.MustRegister(figures)
	}
	return m
}

func (m *metrics) observe(o rest.Observation) {
	m.calls.WithLabelValues(o.Route, o.Method, strconv.Itoa(o.Status), string(o.Code)).Inc()
	m.seconds.WithLabelValues(o.Route, o.Method).Observe(o.Duration.Seconds())
	m.bytes.WithLabelValues("received").Add(float64(o.Received))
	m.bytes.WithLabelValues("sent").Add(float64(o.Sent))
}

// led counts what a run of scaling did.
func (m *metrics) led(r scale.Report) {
	m.changes.WithLabelValues(string(record.ActionSplit)).Add(float64(r.Splits))
	m.changes.WithLabelValues(string(record.ActionMerge)).Add(float64(r.Merges))
	if r.Led {
		m.hot.Set(float64(r.HotSegments))
	}
}

func (m *metrics) handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{})
}

// storeCollector counts operations on the stores.
type storeCollector struct{ counts *meter.Meter }

// Describe implements prometheus.Collector; describing nothing makes the collector an unchecked one,
// since the operations that occur are not known beforehand.
func (c *storeCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *storeCollector) Collect(out chan<- prometheus.Metric) {
	byOp := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, []string{"operation"}, nil)
	}
	ops := byOp("spillway_store_operations_total", "Operations on the stores.")
	failures := byOp("spillway_store_errors_total", "Operations on the stores that failed.")
	refusals := byOp("spillway_store_refusals_total", "Conditional operations whose condition did not hold.")
	for _, row := range c.counts.Snapshot().Rows {
		out <- prometheus.MustNewConstMetric(ops, prometheus.CounterValue, float64(row.Ops), row.Op)
		out <- prometheus.MustNewConstMetric(failures, prometheus.CounterValue, float64(row.Errors), row.Op)
		out <- prometheus.MustNewConstMetric(refusals, prometheus.CounterValue, float64(row.ConditionFailures), row.Op)
	}
}

// ageTimeout bounds how long a scrape waits for the age of the oldest message.
const ageTimeout = 2 * time.Second

// oldestAge measures, at each scrape, for how long messages have been waiting. A measurement is bounded (package
// messageage).
func (s *Server) oldestAge(age *messageage.Service) func() float64 {
	return func() float64 {
		ctx, cancel := context.WithTimeout(context.Background(), ageTimeout)
		defer cancel()
		report, err := age.Measure(ctx)
		if err != nil {
			s.o.Logger.Warn("measure the age of the oldest message", "error", err)
		}
		return report.Oldest.Seconds()
	}
}

// series writes metrics of a topic, of a subscription, or without labels.
type series struct {
	out    chan<- prometheus.Metric
	descs  map[string]*prometheus.Desc
	labels []string
}

func (w series) of(labels ...string) series { return series{w.out, w.descs, labels} }

func (w series) put(name, help string, value float64) {
	if w.descs[name] == nil {
		w.descs[name] = prometheus.NewDesc(name, help, []string{"topic", "subscription"}[:len(w.labels)], nil)
	}
	kind := prometheus.GaugeValue
	if strings.HasSuffix(name, "_total") {
		kind = prometheus.CounterValue
	}
	w.out <- prometheus.MustNewConstMetric(w.descs[name], kind, value, w.labels...)
}

func (w series) topic(t *topicCounts, f flow) {
	w.put("spillway_topic_stored_messages", "Messages that the topic keeps, consumed or not.", float64(t.stored))
	w.put("spillway_topic_stored_bytes", "Size of the bodies that the topic keeps.", float64(t.bytes))
	w.put("spillway_topic_delayed_messages", "Messages that are not visible yet, counted up to 10,000.", float64(t.delayed))
	w.put("spillway_topic_produced_messages_total", "Messages that producers stored through this process.", float64(f.produced))
}

func (w series) subscription(st *subscriptionCounts, f flow) {
	bound, paused := 0.0, 0.0
	if st.paused {
		paused = 1
	}
	if st.UpperBound {
		bound = 1
	}
	w.put("spillway_subscription_ready_messages", "Messages that a consumer would get now.", float64(st.Ready))
	w.put("spillway_subscription_ready_is_upper_bound", "1 if there were too many ready messages to check that none has expired, else 0.", bound)
	w.put("spillway_subscription_paused", "1 if the subscription or its topic is paused, else 0.", paused)
	w.put("spillway_subscription_in_flight_messages", "Messages that consumers hold.", float64(st.InFlight))
	w.put("spillway_subscription_delayed_messages", "Messages that wait after a failed delivery.", float64(st.Delayed))
	w.put("spillway_subscription_oldest_message_age_seconds", "Age of the oldest message that is ready, in flight or delayed; 0 if there is none.", st.OldestAge.Seconds())
	w.put("spillway_subscription_acknowledged_messages_total", "Messages acknowledged through this process.", float64(f.acknowledged))
	w.put("spillway_subscription_dead_lettered_messages_total", "Messages that this process moved to the dead-letter topic.", float64(f.dead))
	w.trigger(st.health)
}
