package storetimes

import "time"

// Figure is a published measurement, in milliseconds; 0 is a percentile that the source does not tell.
type Figure struct {
	Service string
	// Least to P999 are percentiles. Slowest is the slowest of Count requests.
	Least, P50, P90, P95, P99, P999, Slowest float64
	Count                                    int
	// Bytes is the size that was measured; each byte above it takes another 1/PerSecond seconds. 0 is no growth.
	Bytes, PerSecond int
}

// slowestAt is the median share at which the slowest of n draws lies.
func slowestAt(n int) float64 {
	const half = 0.693147 // ln 2
	return 1 - half/float64(n)
}

// Curve goes through the figure's percentiles.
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

// transfer is what n bytes take beyond what was measured.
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

// TableFigures are those of the kinds of request of a table.
type TableFigures struct{ Read, Many, Write, Transact, TransactMany Figure }

// DynamoDB is what was published of it with percentiles: 400 requests of each kind from Lambda (Python) in the same
// region, February 2020, https://github.com/alexdebrie/dynamodb-performance-testing. For reads nothing was found: those of
// the writes of as many items are taken (Many: BatchWriteItem of 25), which a read is not slower than. AWS itself says
// "single-digit milliseconds", within the service.
func DynamoDB() TableFigures {
	const service, count = "DynamoDB", 400
	write := Figure{Service: service, Least: 5.47, P50: 7.55, P90: 11.3, P95: 13.2, P99: 16.2, Slowest: 29, Count: count}
	return TableFigures{
		Read: write, Write: write,
		Many: Figure{Service: service, Least: 7.96, P50: 10.2, P90: 16, P95: 18, P99: 27.6, Slowest: 76.4, Count: count},
		// Of up to 5 items, and of 25.
		Transact:     Figure{Service: service, Least: 19.4, P50: 25.3, P90: 30.7, P95: 36.4, P99: 92.5, Slowest: 218, Count: count},
		TransactMany: Figure{Service: service, Least: 23.5, P50: 32.1, P90: 40.5, P95: 47.2, P99: 97.5, Slowest: 258, Count: count},
	}
}

// BucketFigures are of one storage class, as one source has them.
type BucketFigures struct{ Get, Put Figure }

// S3Standard is S3 Standard by the source that tells its tail, and finds it slow:
// https://turbopuffer.com/docs-md/architecture.md, as of 2026. It does not tell the size; it is taken as that of an empty
// object, which grows as S3StandardFast's does.
func S3Standard() BucketFigures {
	return BucketFigures{
		Get: Figure{Service: "S3 Standard", P50: 63, P99: 78, P999: 118, PerSecond: 82 * mib},
		Put: Figure{Service: "S3 Standard", P50: 100, P99: 195, P999: 274, PerSecond: 95 * mib},
	}
}

// S3StandardFast is S3 Standard by a source that finds it faster, and whose author later saw a higher p99: us-east-1, June
// 2026, https://github.com/sirupsen/napkin-math/pull/39. Others lie between the two: Tigris has 25.7 ms (p50) and 37.8 ms
// (p90) for a PUT of 1 KB from a neighbouring cloud, S3Express's source 76.4 ms as the mean of 64 KiB.
func S3StandardFast() BucketFigures {
	return BucketFigures{
		Get: Figure{Service: "S3 Standard, fast", P50: 26, P90: 40, P99: 73, Bytes: 128 * kib, PerSecond: 82 * mib},
		Put: Figure{Service: "S3 Standard, fast", P50: 30, P90: 54, P99: 88, Bytes: 128 * kib, PerSecond: 95 * mib},
	}
}

// S3Express is S3 Express One Zone in the caller's zone: February 2024, https://github.com/smithy-lang/smithy-rs/pull/3446.
// Only means were found, for 64 KiB and 1 MiB: 12.0 and 39.1 ms of a put, 16.3 ms of a get of either size. How the tail
// lies to the middle is taken from S3Standard.
func S3Express() BucketFigures {
	like := func(f Figure, mean float64) Figure {
		return Figure{Service: "S3 Express One Zone", P50: mean, P99: mean * f.P99 / f.P50, P999: mean * f.P999 / f.P50, Bytes: 64 * kib}
	}
	standard := S3Standard()
	f := BucketFigures{Get: like(standard.Get, 16.3), Put: like(standard.Put, 12.0)}
	f.Put.PerSecond = (mib - 64*kib) * 10_000 / 271
	return f
}
