// Package promexport exports Prometheus metrics whose values are read at the time of a scrape.
//
// Nothing is declared in advance, so a collector that uses a Writer must be unchecked, like CollectorFunc. A mistake then shows
// only in a scrape: the series of one name must have the same help text, and no two of them the same labels.
package promexport

import "github.com/prometheus/client_golang/prometheus"

// CollectorFunc is an unchecked collector, so it may omit series whose values are unknown. Unlike prometheus.CollectorFunc, it is
// not called when it is registered.
type CollectorFunc func(out chan<- prometheus.Metric)

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked.
func (CollectorFunc) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (f CollectorFunc) Collect(out chan<- prometheus.Metric) { f(out) }

// Writer sends the series of a scrape.
type Writer struct {
	Out chan<- prometheus.Metric
	// Labels are added to every series. They may be nil.
	Labels prometheus.Labels
}

// Gauge sends the value of a gauge.
func (w Writer) Gauge(name, help string, value float64) {
	w.Out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, w.Labels), prometheus.GaugeValue, value)
}

// Counter sends the value of a counter.
func (w Writer) Counter(name, help string, value float64) {
	w.Out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, w.Labels), prometheus.CounterValue, value)
}

// OneIf returns the value of a gauge that represents a condition.
func OneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}
