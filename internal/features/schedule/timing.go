package schedule

import (
	"cmp"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The bounds of an interval.
const (
	MinInterval = time.Second
	MaxInterval = 366 * day
)

const (
	day          = 24 * time.Hour
	maxCronBytes = 256
	maxZoneBytes = 64
	// searchYears is long enough to reach the next fifth Monday of a February.
	searchYears = 40
	// maxGap is the smallest clock change for which crontab does not make up for skipped times.
	maxGap = 3 * time.Hour
)

// timing finds the occurrences of a record.Timing.
type timing struct {
	interval time.Duration
	cron     cron.Schedule
	zone     *time.Location
	// fixedTime says that an occurrence which a clock change skips happens right after the change.
	fixedTime bool
}

// normalize returns the form in which a timing is stored and compared.
func normalize(t record.Timing) record.Timing {
	t.Cron, t.Zone = strings.Join(strings.Fields(strings.TrimPrefix(t.Cron, "\ufeff")), " "), strings.TrimSpace(t.Zone)
	if strings.HasPrefix(t.Cron, "@") {
		t.Cron = strings.ToLower(t.Cron)
	}
	if t.Cron != "" {
		t.Zone = cmp.Or(t.Zone, "UTC")
	}
	return t
}

func parse(t record.Timing) (timing, error) {
	switch {
	case t.Cron == "" && t.Interval == 0:
		return timing{}, queue.Invalid("cron", nil, "is required unless interval is set")
	case t.Cron == "" && t.Zone != "":
		return timing{}, queue.Invalid("zone", nil, "cannot be combined with interval")
	case t.Cron == "":
		interval, err := queue.Seconds("interval", t.Interval.Seconds(), MinInterval, MaxInterval)
		return timing{interval: interval.Round(time.Millisecond)}, err
	case t.Interval != 0:
		return timing{}, queue.Invalid("interval", nil, "cannot be combined with cron")
	case len(t.Cron) > maxCronBytes:
		return timing{}, queue.Invalid("cron", maxCronBytes, "is longer than %d bytes", maxCronBytes)
	case strings.Contains(t.Cron, "="):
		return timing{}, queue.Invalid("cron", nil, "cannot name a time zone: set zone instead")
	case strings.HasPrefix(t.Cron, "@every"):
		return timing{}, queue.Invalid("cron", nil, "cannot be @every: set an interval instead")
	case t.Cron == "@reboot":
		return timing{}, queue.Invalid("cron", nil, "cannot be @reboot: a schedule belongs to a topic, not to a process")
	}
	zone, err := time.LoadLocation(t.Zone)
	if err != nil || strings.HasPrefix(strings.ToLower(t.Zone), "local") { // the local zone differs between processes
		return timing{}, queue.Invalid("zone", nil, "%.*q is not a time zone such as Europe/Berlin or UTC; case matters", maxZoneBytes, t.Zone)
	}
	parsed, err := parseCron(t.Cron)
	if err != nil {
		return timing{}, queue.Invalid("cron", nil, "is not minute, hour, day of month, month and day of week: %v", err)
	}
	return timing{cron: parsed, zone: zone, fixedTime: hasFixedTime(t.Cron)}, nil
}

// next returns the first occurrence after the given time, or 0 if there is none. The library gets wall-clock times as
// if they were UTC, because its rules for daylight saving time differ from crontab's.
func (t timing) next(after queue.Millis) queue.Millis {
	if t.cron == nil {
		return after.Add(t.interval)
	}
	wall := after.Time().Add(t.offset(after.Time())).UTC()
	end := wall.AddDate(searchYears, 0, 0)
	for wall = t.cron.Next(wall); !wall.IsZero() && wall.Before(end); wall = t.cron.Next(wall) {
		if at := t.firstInstant(wall); at > after {
			return at
		}
	}
	return 0
}

// firstInstant returns when the zone's clocks first show a wall-clock time. If they skip it, the result is the end of
// the gap for a fixed time, and 0 otherwise.
func (t timing) firstInstant(wall time.Time) queue.Millis {
	for _, near := range []time.Duration{-day, day} {
		offset := t.offset(wall.Add(near))
		if at := wall.Add(-offset); t.offset(at) == offset {
			return queue.MillisOf(at)
		}
	}
	before, after := t.offset(wall.Add(-day)), t.offset(wall.Add(day))
	if !t.fixedTime || after-before >= maxGap {
		return 0
	}
	changed, _ := wall.Add(-before).In(t.zone).ZoneBounds()
	return queue.MillisOf(changed)
}

func (t timing) offset(at time.Time) time.Duration {
	_, seconds := at.In(t.zone).Zone()
	return time.Duration(seconds) * time.Second
}

// latest returns the last occurrence up to now. due must be an occurrence that is not after now. It bisects, because a
// long outage may span many occurrences.
func (t timing) latest(due, now queue.Millis) queue.Millis {
	if t.cron == nil {
		return due.Add(now.Sub(due).Truncate(t.interval))
	}
	for end := now; end.Sub(due) >= time.Minute; {
		middle := due + (end-due)/2
		if at := t.next(middle); at != 0 && at <= end {
			due = at
		} else {
			end = middle
		}
	}
	return due
}
