package outboxes

import "github.com/prometheus/client_golang/prometheus"

// Describe implements prometheus.Collector. It describes nothing, so that registering does not query the databases.
func (s *Set) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. After a failed check it omits the gauges whose values are unknown, because
// zeros or older values would look healthy.
func (s *Set) Collect(out chan<- prometheus.Metric) {
	for _, r := range s.check() {
		emit := func(kind prometheus.ValueType, name, help string, value float64) {
			out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, []string{"outbox"}, nil), kind, value, r.name)
		}
		const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
		emit(gauge, "spillway_outbox_up", "1 if this server can use the outbox, else 0.", oneIf(r.err == nil))
		emit(counter, "spillway_outbox_sent_messages_total", "Rows that this process has sent.", float64(r.Sent))
		emit(counter, "spillway_outbox_duplicate_messages_total",
			"Rows that this process has sent and their topic has suppressed as duplicates.", float64(r.Duplicates))
		if r.err != nil {
			continue
		}
		emit(gauge, "spillway_outbox_stopped", "1 if the drain has detected a failover or a restore and waits to be resumed, else 0.", oneIf(r.Stopped != nil))
		emit(gauge, "spillway_outbox_possible_repeats", "1 for a day after the drain has continued despite a failover or a restore, else 0.",
			oneIf(hasRecentRepeats(r.Repeats)))
		emit(gauge, "spillway_outbox_backlog_messages", "Committed rows that wait to be sent.", float64(r.Backlog))
		emit(gauge, "spillway_outbox_oldest_message_age_seconds", "Age of the oldest waiting row; 0 if there is none.", r.OldestAge.Seconds())
		emit(gauge, "spillway_outbox_rejected_messages", "Rows that could not be sent, and the rows held behind them.", float64(r.Rejected))
	}
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}
