package compact

import (
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Tuning holds the sizes and periods of a compactor. Zero fields take their defaults.
//
// A shorter Age or Grace is only for test deployments. Readers may use a cached page for queue.PageTTL and a URL for
// queue.PresignTTL, but the bytes that they read are deleted Grace after they were replaced.
type Tuning struct {
	// TargetBytes is the size at which an object is large enough. The default is 8 MiB. An object exceeds it by at most
	// one batch.
	TargetBytes int64
	// MaxRefs bounds the refs whose batches are merged into one object, however small they are. Such an object is
	// merged a second time. The default is 10,000, so that messages of more than 800 bytes are copied only once. Every
	// merge attempt reads all pages that are not merged yet.
	MaxRefs int
	// MinListed is the number of pages and runs together from which retention lists the runs in an object instead of a
	// garbage record, where requests are paid. The default is 64, where both cost about the same.
	MinListed int
	// Age is the minimum age of a page before it is compacted. The default and maximum is queue.CompactAge. Grace is
	// how long dropped bytes are kept. The default and maximum is queue.GracePeriod.
	Age, Grace time.Duration
	// UploadAge is how long an upload may wait to be submitted. The default is one day.
	UploadAge time.Duration
	// FilePeriod is the period after whose end a topic's messages are exported at the latest. The default is one day.
	FilePeriod time.Duration
	// FileBytes is the uncompressed size of the bodies, or of the keys and headers, at which an exported file ends. The
	// default is 128 MiB. A file is held in memory until it is put.
	FileBytes int64
}

// ParseTuning parses text such as "age=1m,grace=2m,target=4096,uploads=1h,files=1h". Every part is optional. Any other
// text returns an Invalid error that names the part.
func ParseTuning(s string) (t Tuning, err error) {
	for setting := range strings.SplitSeq(s, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(setting), "=")
		switch name {
		case "":
		case "target":
			if t.TargetBytes, err = strconv.ParseInt(value, 10, 64); err != nil || t.TargetBytes < 1 {
				return t, queue.Invalid("compact target", nil, "must be a number of bytes")
			}
		case "age":
			t.Age, err = parseDuration(name, value, queue.CompactAge)
		case "grace":
			t.Grace, err = parseDuration(name, value, queue.GracePeriod)
		case "uploads":
			t.UploadAge, err = parseDuration(name, value, queue.MaxTTL)
		case "files":
			t.FilePeriod, err = parseDuration(name, value, day)
		default:
			return t, queue.Invalid("compact", nil, "has no part %q; the parts are age, grace, target, uploads and files", name)
		}
		if err != nil {
			return t, err
		}
	}
	return t, nil
}

func parseDuration(name, value string, limit time.Duration) (time.Duration, error) {
	d, err := time.ParseDuration(value)
	if err != nil || d < time.Second || d > limit {
		return 0, queue.Invalid("compact "+name, limit.String(), "must be a duration from 1s to %s", limit)
	}
	return d, nil
}

// ForMemory returns t with FileBytes limited to what fits into a process with the given bytes of memory. 0 means no limit.
func (t Tuning) ForMemory(bytes int64) Tuning {
	if bytes > 0 {
		// With its headers and its last batch, a file can reach about three times FileBytes.
		t.FileBytes = min(t.withDefaults().FileBytes, bytes/8)
	}
	return t
}

func (t Tuning) withDefaults() Tuning {
	if t.TargetBytes == 0 {
		t.TargetBytes = DefaultTargetBytes
	}
	if t.MaxRefs == 0 {
		t.MaxRefs = 10_000
	}
	if t.MinListed == 0 {
		t.MinListed = 64
	}
	if t.Age == 0 {
		t.Age = queue.CompactAge
	}
	if t.Grace == 0 {
		t.Grace = queue.GracePeriod
	}
	if t.UploadAge == 0 {
		t.UploadAge = 24 * time.Hour
	}
	if t.FilePeriod == 0 {
		t.FilePeriod = day
	}
	if t.FileBytes == 0 {
		t.FileBytes = defaultFileBytes
	}
	return t
}

// horizon returns the latest due time that counts as due at now. Records state their due times for the default grace
// period, so a shorter Grace makes them due earlier.
func (t Tuning) horizon(now queue.Millis) queue.Millis { return now.Add(queue.GracePeriod - t.Grace) }
