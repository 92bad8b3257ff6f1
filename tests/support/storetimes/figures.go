package storetimes

import "time"

// Figure is a published latency measurement, in milliseconds. A percentile that was not published is 0.
type Figure struct {
	Service string
	// Least is the minimum, and Slowest is the maximum of Count requests.
	Least, P50, P90, P95, P99, P999, Slowest float64
	Count                                    int
	// Bytes is the body size that was measured. Each additional byte takes 1/PerSecond seconds, or no time if PerSecond
	// is 0.
	Bytes, PerSecond int
}

// slowestAt returns the median quantile of the slowest of n samples.
func slowestAt(n int) float64 {
	const half = 0.693147 // ln 2
	return 1 - half/float64(n)
}

// Curve returns the distribution through the figure's percentiles.
func (f *Figure) Curve() Curve {
	var points []Point
	add := func(at, ms float64) {
		if ms > 0 {
			points = append(points, Point{at, millis(ms)})
		}
	}
	add(0.5, f.P50)
	add(0.9, f.P90)
	add(0.95, f.P95)
	add(0.99, f.P99)
	if f.Count > 0 {
		add(slowestAt(f.Count), f.Slowest)
	}
	add(0.999, f.P999)
	return Through(millis(f.Least), points...)
}

// transfer returns the extra time that a body of n bytes takes, compared with the measured size.
func (f *Figure) transfer(n int) time.Duration {
	if f.PerSecond == 0 || n <= f.Bytes {
		return 0
	}
	return time.Duration(float64(n-f.Bytes) / float64(f.PerSecond) * float64(time.Second))
}

func millis(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }

const (
	kib = 1 << 10
	mib = 1 << 20
)

// TableFigures holds the figures for each kind of DynamoDB request.
type TableFigures struct{ Read, Many, Write, Transact, TransactMany Figure }

// DynamoDB returns figures from 400 requests of each kind, made from Lambda (Python) in the same region in February
// 2020: https://github.com/alexdebrie/dynamodb-performance-testing. No percentiles were found for reads, so they use
// the figures for writing as many items (Many is a BatchWriteItem of 25), which are an upper bound. AWS itself states
// "single-digit milliseconds" within the service.
func DynamoDB() TableFigures {
	const service, count = "DynamoDB", 400
	write := Figure{Service: service, Least: 5.47, P50: 7.55, P90: 11.3, P95: 13.2, P99: 16.2, Slowest: 29, Count: count}
	return TableFigures{
		Read: write, Write: write,
		Many: Figure{Service: service, Least: 7.96, P50: 10.2, P90: 16, P95: 18, P99: 27.6, Slowest: 76.4, Count: count},
		// Transactions of up to 5 items, and of 25 items.
		Transact:     Figure{Service: service, Least: 19.4, P50: 25.3, P90: 30.7, P95: 36.4, P99: 92.5, Slowest: 218, Count: count},
		TransactMany: Figure{Service: service, Least: 23.5, P50: 32.1, P90: 40.5, P95: 47.2, P99: 97.5, Slowest: 258, Count: count},
	}
}

// BucketFigures holds the figures of one S3 storage class, from one source.
type BucketFigures struct{ Get, Put Figure }

// S3Standard returns figures for S3 Standard from the slower source, which also reports the tail:
// https://turbopuffer.com/docs-md/architecture.md, as of 2026. The source gives no object size, so the figures are
// taken to be for an empty object, with the transfer rates of S3StandardFast.
func S3Standard() BucketFigures {
	return BucketFigures{
		Get: Figure{Service: "S3 Standard", P50: 63, P99: 78, P999: 118, PerSecond: 82 * mib},
		Put: Figure{Service: "S3 Standard", P50: 100, P99: 195, P999: 274, PerSecond: 95 * mib},
	}
}

// S3StandardFast returns figures for S3 Standard from a faster source, whose author later saw a higher p99: us-east-1,
// June 2026, https://github.com/sirupsen/napkin-math/pull/39. Other sources are in the same range. Tigris reports 25.7
// ms (p50) and 37.8 ms (p90) for a 1 KB PUT from a nearby cloud, and the source of S3Express a mean of 76.4 ms for 64
// KiB.
func S3StandardFast() BucketFigures {
	return BucketFigures{
		Get: Figure{Service: "S3 Standard, fast", P50: 26, P90: 40, P99: 73, Bytes: 128 * kib, PerSecond: 82 * mib},
		Put: Figure{Service: "S3 Standard, fast", P50: 30, P90: 54, P99: 88, Bytes: 128 * kib, PerSecond: 95 * mib},
	}
}

// S3Express returns figures for S3 Express One Zone in the caller's zone: February 2024,
// https://github.com/smithy-lang/smithy-rs/pull/3446. Only means were found: 12.0 ms for a put of 64 KiB, 39.1 ms for a
// put of 1 MiB, and 16.3 ms for a get of either size. The ratio of tail to median is taken from S3Standard.
func S3Express() BucketFigures {
	like := func(f Figure, mean float64) Figure {
		return Figure{Service: "S3 Express One Zone", P50: mean, P99: mean * f.P99 / f.P50, P999: mean * f.P999 / f.P50, Bytes: 64 * kib}
	}
	standard := S3Standard()
	f := BucketFigures{Get: like(standard.Get, 16.3), Put: like(standard.Put, 12.0)}
	f.Put.PerSecond = (mib - 64*kib) * 10_000 / 271
	return f
}
