package audit

import (
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Recorder collects the changes of one request.
type Recorder struct {
	store *Store

	mu     sync.Mutex // guards report, because a request may write in parallel
	report Report
}

// Report is what a request has written.
type Report struct {
	// Applied is set if a write has changed something, and Uncertain if a write with an unknown outcome may have.
	Applied, Uncertain bool
	// Changes lists the settings that those writes change. Cursors have none, and of messages only a due time is listed.
	Changes []Change
}

// Change is the change of one setting.
type Change struct {
	// Kind is "topic", "subscription", "link", "schedule", "redrive" or "message", and Name is the name or ID of that
	// resource. It is empty for a message, and for a topic whose record does not have its name.
	Kind, Name string
	// Field is a path such as "retention.age".
	Field string
	// Old and New are safe to log. They are nil if the setting did not exist before, or does not exist afterwards.
	Old, New any
}

func (r *Recorder) add(w write, err error) {
	uncertain := queue.Is(err, queue.KindOutcomeUnknown)
	if !w.significant || err != nil && !uncertain {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if uncertain {
		r.report.Uncertain = true
	} else {
		r.report.Applied = true
	}
	for _, c := range w.changes {
		// A setting that is written in several steps or attempts keeps its first old value.
		i := slices.IndexFunc(r.report.Changes, func(earlier Change) bool {
			return earlier.Kind == c.Kind && earlier.Name == c.Name && earlier.Field == c.Field
		})
		if i >= 0 {
			r.report.Changes[i].New = c.New
		} else {
			r.report.Changes = append(r.report.Changes, c)
		}
	}
}

// Stop ends the recording. It must be called exactly once.
func (r *Recorder) Stop() Report {
	r.store.active.Add(-1)
	r.mu.Lock()
	defer r.mu.Unlock()
	report := r.report
	r.report = Report{} // work that outlives the request may still write
	return report
}
