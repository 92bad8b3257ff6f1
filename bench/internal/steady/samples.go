package steady

import (
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/workload"
)

// sample is the state of a run at one moment. All values are cumulative, except for the sizes disk, metaBytes and deadBytes.
type sample struct {
	workload.Progress
	// at is Elapsed in accelerated time.
	at time.Duration
	// deviceWritten is for the whole disk, and 0 if the kernel does not report it.
	deviceWritten int64
	// cpu and written include the database.
	cpu           time.Duration
	written, disk int64
	// These count messages.
	merged, repacked, dropped, released int64
	// These are in bytes, and 0 on PostgreSQL.
	packMoved, metaBytes int64
	// deadBytes is the size of the stored dead letters.
	deadBytes int64
	// These are 0 on embedded storage.
	vacuums, checkpoints int64
}

// series has the samples of a run, or of a part of it. It is not empty.
type series []sample

// nearest returns the index of the sample that is closest to a time.
func (s series) nearest(at time.Duration) int {
	best := 0
	for i := range s {
		if (s[i].at - at).Abs() < (s[best].at - at).Abs() {
			best = i
		}
	}
	return best
}

func (s series) between(from, until time.Duration) series {
	return s[s.nearest(from) : s.nearest(until)+1]
}

// Usage describes the performance in a part of a run.
type Usage struct {
	// Rate is in messages per real second, and Latency is zero at full speed.
	Rate    float64
	Latency result.Times
	// SliceP99 is the median of the p99s of slices, in seconds. Unlike Latency.P99, it is not decided by one stall of the host.
	SliceP99 float64
	// CPU, in seconds, is for one message. So are the bytes that the processes have written, and that the device has.
	CPU, Written, DeviceWritten float64
	// Disk is the peak disk use in bytes.
	Disk int64
}

// sliceSamples is the length of a slice. It is long enough for several merges.
const sliceSamples = 4

// usage describes the time from the first sample to the last.
func (s series) usage() Usage {
	first, last := &s[0], &s[len(s)-1]
	sent := float64(last.Sent - first.Sent)
	var p99s []float64
	for slice := range slices.Chunk(s[1:], sliceSamples) {
		p99s = append(p99s, slice.latency().P99)
	}
	slices.Sort(p99s)
	return Usage{
		Rate: sent / (last.Elapsed - first.Elapsed).Seconds(), Latency: s[1:].latency(), SliceP99: p99s[len(p99s)/2],
		CPU: (last.cpu - first.cpu).Seconds() / sent, Written: float64(last.written-first.written) / sent,
		DeviceWritten: float64(last.deviceWritten-first.deviceWritten) / sent,
		Disk:          s.peak(func(x *sample) int64 { return x.disk }),
	}
}

func (s series) latency() result.Times {
	var all []time.Duration
	for i := range s {
		all = append(all, s[i].Latencies...)
	}
	return workload.Percentiles(all)
}

func (s series) peak(value func(*sample) int64) (most int64) {
	for i := range s {
		most = max(most, value(&s[i]))
	}
	return most
}

// save writes the samples as CSV, for a look at a run that has failed or surprised.
func (s series) save(file string) error {
	text := []byte("minute,sent,p99_ms,max_ms,cpu_ms,written,disk,merged,repacked,dropped,released,pack_moved,meta_bytes,vacuums,checkpoints\n")
	for i := range s {
		x := &s[i]
		latency := s[i : i+1].latency()
		text = fmt.Appendf(text, "%.0f,%d,%.1f,%.1f,%d,%d,%d,%d,%d,%d,%d,%d,%d,%d,%d\n",
			x.at.Minutes(), x.Sent, 1e3*latency.P99, 1e3*latency.Max, x.cpu.Milliseconds(), x.written, x.disk,
			x.merged, x.repacked, x.dropped, x.released, x.packMoved, x.metaBytes, x.vacuums, x.checkpoints)
	}
	return os.WriteFile(file, text, 0o600)
}
