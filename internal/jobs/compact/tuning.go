package compact

import (
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Tuning are the measures of a compactor; zero fields take the defaults.
//
// A shorter Age or Grace is for deployments that are being tried, not for ones that hold anything: readers
// may go by a page for queue.PageTTL and by a URL for queue.PresignTTL, and what they read is deleted Grace
// after it was replaced.
type Tuning struct {
	// TargetBytes is the size from which on an object is large enough; 0 means 8 MiB. A group's
	// object is at most one batch larger.
	TargetBytes int64
	// MaxRefs bounds the refs whose batches make one object, however small they are: then their object is merged once more.
	// 0 means 10,000, so that messages of more than 800 bytes are copied once. Each look at a segment reads the pages that
	// are not merged yet.
	MaxRefs int
	// Age is how old a page is at least before it is compacted, at most queue.CompactAge, the default;
	// Grace how long what was dropped is kept, at most queue.GracePeriod, the default.
	Age, Grace time.Duration
	// UploadAge is how long an upload may wait to be submitted; 0 means a day.
	UploadAge time.Duration
	// FilePeriod is how often the messages of a topic with files are written, at least: once it has ended. 0 means a day.
	FilePeriod time.Duration
	// FileBytes is the size of the bodies at which a file ends, before compression; 0 means 128 MiB. A file is in memory until it
	// is put.
	FileBytes int64
}

// ParseTuning reads "age=1m,grace=2m,target=4096,uploads=1h,files=1h", each part of which may be absent. Invalid,
// naming the part, for anything else.
func ParseTuning(s string) (t Tuning, err error) {
	for part := range strings.SplitSeq(s, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		switch name {
		case "":
		case "target":
			if t.TargetBytes, err = strconv.ParseInt(value, 10, 64); err != nil || t.TargetBytes < 1 {
				return t, queue.Invalid("compact target", nil, "must be a number of bytes")
			}
		case "age":
			t.Age, err = duration(name, value, queue.CompactAge)
		case "grace":
			t.Grace, err = duration(name, value, queue.GracePeriod)
		case "uploads":
			t.UploadAge, err = duration(name, value, queue.MaxTTL)
		case "files":
			t.FilePeriod, err = duration(name, value, day)
		default:
			return t, queue.Invalid("compact", nil, "has no part %q: age, grace, target, uploads and files", name)
		}
		if err != nil {
			return t, err
		}
	}
	return t, nil
}

func duration(name, value string, most time.Duration) (time.Duration, error) {
	d, err := time.ParseDuration(value)
	if err != nil || d < time.Second || d > most {
		return 0, queue.Invalid("compact "+name, most.String(), "must be a duration from 1s to %s", most)
	}
	return d, nil
}

func (t Tuning) defaults() Tuning {
	if t.TargetBytes == 0 {
		t.TargetBytes = defaultTarget
	}
	if t.MaxRefs == 0 {
		t.MaxRefs = 10_000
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
		t.FileBytes = defaultFile
	}
	return t
}

// horizon is up to when work is due at now. The notes say when by the defaults.
func (t Tuning) horizon(now queue.Millis) queue.Millis { return now.Add(queue.GracePeriod - t.Grace) }
