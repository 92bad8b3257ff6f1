package hotpath

import (
	"runtime"
	"testing"
	"time"
)

// BenchmarkPath reports the cost of one request of each path on each kind of stores: allocations, bytes, and the CPU
// time of the whole process, including the committer and the garbage collector.
func BenchmarkPath(b *testing.B) {
	for _, store := range []string{"memory", "embedded"} {
		for _, p := range paths() {
			b.Run(store+"/"+p.name, func(b *testing.B) {
				fx := newFixture(b, store, p.segments)
				s := p.prepare(b, fx)
				repeat(s, 64, func() {}, func() {}) // warm up caches, pools and pages
				runtime.GC()
				var used, began time.Duration
				b.ReportAllocs()
				b.ResetTimer()
				b.StopTimer()
				repeat(s, b.N, func() {
					began = cpuTime()
					b.StartTimer()
				}, func() {
					b.StopTimer()
					used += cpuTime() - began
				})
				b.ReportMetric(float64(used.Nanoseconds())/float64(b.N), "cpu-ns/op")
			})
		}
	}
}

// repeat runs the steps n times, and calls start and stop around each measured call.
func repeat(s steps, n int, start, stop func()) {
	for range n {
		if s.before != nil {
			s.before()
		}
		start()
		s.call()
		stop()
		if s.after != nil {
			s.after()
		}
	}
}
