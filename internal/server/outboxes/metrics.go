package outboxes

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/lib/promexport"
)

// Describe implements prometheus.Collector. It describes nothing, so that registering does not query the databases.
func (s *Set) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. After a failed check it omits the gauges whose values are unknown, because
// zeros or older values would look healthy.
func (s *Set) Collect(out chan<- prometheus.Metric) {
	for _, r := range s.check() {
		w := promexport.Writer{Out: out, Labels: prometheus.Labels{"outbox": r.name}}
		w.Gauge("spillway_outbox_up", "1 if this server can use the outbox, else 0.", promexport.OneIf(r.err == nil))
		w.Counter("spillway_outbox_sent_messages_total", "Rows that this process has sent.", float64(r.Sent))
		w.Counter("spillway_outbox_duplicate_messages_total",
			"Rows that this process has sent and their topic has suppressed as duplicates.", float64(r.Duplicates))
		if r.err != nil {
			continue
		}
		w.Gauge("spillway_outbox_stopped", "1 if the drain has detected a failover or a restore and waits to be resumed, else 0.",
			promexport.OneIf(r.Stopped != nil))
		w.Gauge("spillway_outbox_possible_repeats", "1 for a day after the drain has continued despite a failover or a restore, else 0.",
			promexport.OneIf(hasRecentRepeats(r.Repeats)))
		w.Gauge("spillway_outbox_backlog_messages", "Committed rows that wait to be sent.", float64(r.Backlog))
		w.Gauge("spillway_outbox_oldest_message_age_seconds", "Age of the oldest waiting row; 0 if there is none.", r.OldestAge.Seconds())
		w.Gauge("spillway_outbox_rejected_messages", "Rows that could not be sent, and the rows held behind them.", float64(r.Rejected))
	}
}
