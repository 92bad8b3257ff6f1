package local

import (
	"github.com/prometheus/client_golang/prometheus"
)

// storeCollector exports the metrics of the embedded stores.
type storeCollector struct{ s *stores }

type sample struct {
	name, help string
	kind       prometheus.ValueType
	value      float64
}

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked.
func (c storeCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c storeCollector) Collect(out chan<- prometheus.Metric) {
	for _, metric := range append(c.read(), c.readDisk()...) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(metric.name, metric.help, nil, nil), metric.kind, metric.value)
	}
	if c.s.shipping != nil {
		c.s.shipping.collect(out)
	}
}

func (c storeCollector) read() []sample {
	m, o := c.s.meta.Stats(), c.s.files.Stats()
	const counter, gauge = prometheus.CounterValue, prometheus.GaugeValue
	return []sample{
		{
			"spillway_meta_commits_total",
			"Commits of the metadata store; operations per commit is the depth of group commit.", counter, float64(m.Commits),
		},
		{"spillway_meta_operations_committed_total", "Operations in the commits of the metadata store.", counter, float64(m.Ops)},
		{"spillway_meta_commit_failures_total", "Commits of the metadata store that failed.", counter, float64(m.FailedCommits)},
		{"spillway_meta_fsyncs_total", "Syncs of the metadata file and its write-ahead log.", counter, float64(m.Fsyncs)},
		{"spillway_meta_queued", "Requests currently waiting for a commit.", gauge, float64(m.Queued)},
		{"spillway_meta_file_bytes", "Size of the metadata file.", gauge, float64(m.FileBytes)},
		{
			"spillway_disk_full_failures_total",
			"Writes to the data folder that failed or were refused because its disk was full.",
			counter, float64(m.DiskFull) + float64(o.DiskFull) + float64(c.s.disk.Refusals()),
		},
		{"spillway_objects_written_bytes_total", "Bytes written to object files.", counter, float64(o.BytesWritten)},
		{"spillway_objects_fsyncs_total", "Syncs of object files and folders.", counter, float64(o.Fsyncs)},
		{"spillway_objects_packs", "Pack files in the data folder.", gauge, float64(o.Packs)},
	}
}

func (c storeCollector) readDisk() []sample {
	u := c.s.disk.Usage()
	if u.Total == 0 {
		return nil // zeros would claim that the disk is full
	}
	short := 0.0
	if c.s.disk.Short() {
		short = 1
	}
	const gauge = prometheus.GaugeValue
	return []sample{
		{"spillway_disk_size_bytes", "Size of the volume that holds the data folder.", gauge, float64(u.Total)},
		{"spillway_disk_free_bytes", "Free space on that volume, including the reserve.", gauge, float64(u.Free)},
		{"spillway_disk_reserve_bytes", "Free space below which sends are refused.", gauge, float64(u.Reserve)},
		{"spillway_disk_nearly_full", "1 if the volume is nearly full or full, else 0.", gauge, short},
	}
}
