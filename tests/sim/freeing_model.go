package sim

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	ruleFreedEarly = "freed early"
	ruleNotFreed   = "not freed"
)

// freeingModel follows what the clients of the freeing workload have asked for. It reads no cursor and no marks.
type freeingModel struct {
	// jobs has the messages of both topics, in the order of their appends.
	jobs []*storedJob
	byID map[queue.MessageID]*storedJob
	// cancelled has the UIDs for which a cancel has begun. It reaches whichever message continues the job.
	cancelled map[string]bool
	// isDrained ends the checks, because topics may then be deleted.
	isDrained bool
}

// storedJob is a job or a dead letter.
type storedJob struct {
	loggedMessage
	id    queue.MessageID
	topic string
	// ref is the current one, and position the message's place in it.
	ref      record.Ref
	position int
	// source is the ID of a dead letter's job. only is the subscription that a retried job is meant for, or "".
	source, only string
	// finished has the subscriptions that have acknowledged or dead-lettered the message since their last seek. acking counts the acks
	// that may take effect.
	finished map[string]bool
	acking   map[string]int
	// isSpent is set once a dead letter is certainly retried, redriven or discarded.
	isSpent, mayBeDiscarded, isFreed bool
}

func newFreeingModel() freeingModel {
	return freeingModel{byID: make(map[queue.MessageID]*storedJob), cancelled: make(map[string]bool)}
}

func (m *freeingModel) jobAt(seg queue.SegmentID, off queue.Offset) *storedJob {
	return m.byID[queue.MessageID{Segment: seg, Offset: off}]
}

func (m *freeingModel) jobsOf(topic string) []*storedJob {
	return slices.DeleteFunc(slices.Clone(m.jobs), func(job *storedJob) bool { return job.topic != topic })
}

func (f *freeing) topicName(id queue.TopicID) string {
	for _, t := range f.topics {
		if f.topicID(t.name) == id {
			return t.name
		}
	}
	return ""
}

func (f *freeing) changed(all []change) {
	if f.isDrained {
		return
	}
	for _, c := range all {
		switch rec := c.after.(type) {
		case *record.Segment:
			f.w.model.log(rec.ID).topic, f.w.model.segments[rec.ID] = rec.Topic, rec
		case *record.Subscription:
			if was, ok := c.before.(*record.Subscription); ok && rec.ID != was.ID {
				f.noteSeek(scope{f.topicName(rec.Topic), rec.Name})
			}
		case *record.Redrive:
			if was, ok := c.before.(*record.Redrive); ok && rec.Discard && rec.Moved > was.Moved {
				f.jobNamed(rec.Filter.IDs[0]).isSpent = true
				f.w.count("dead letters discarded")
			}
		case *record.Head:
			if was, ok := c.before.(*record.Head); ok {
				f.addAppended(rec, was.Next)
				for off := was.Start; off < rec.Start; off++ {
					f.noteFreed(f.jobAt(rec.Segment, off), "from the start")
				}
			}
		}
	}
	for _, c := range all {
		if page, ok := c.after.(*record.RefPage); ok {
			f.applyPage(page)
		}
	}
	if slices.ContainsFunc(all, deletesGarbage) {
		f.checkReadable()
	}
}

func deletesGarbage(c change) bool {
	_, isGarbage := c.before.(*record.Garbage)
	return isGarbage && c.after == nil
}

func (m *freeingModel) jobNamed(id string) *storedJob {
	parsed, _ := queue.ParseMessageID(id)
	return m.byID[parsed]
}

func (f *freeing) noteSeek(of scope) {
	f.w.count("seeks")
	for _, job := range f.jobsOf(of.topic) {
		delete(job.finished, of.sub)
	}
}

func (f *freeing) addAppended(h *record.Head, from queue.Offset) {
	for _, loc := range segment.TailOf(h) {
		if loc.Offset < from {
			continue
		}
		msgs, what := f.w.model.read(loc.Ref)
		if what != "" {
			f.w.violation("durable", "%s-%d: %s", h.Segment, loc.Offset, what)
		}
		headers := batch.Headers(loc.Ref.Headers).Map()
		for i, msg := range msgs {
			job := &storedJob{
				loggedMessage: msg, id: queue.MessageID{Segment: h.Segment, Offset: loc.Offset + queue.Offset(i)},
				topic: f.topicName(f.w.model.log(h.Segment).topic), ref: *loc.Ref, position: i,
				source: headers[queue.HeaderDeadSourceID], only: headers[queue.HeaderRedriveSubscription],
				finished: make(map[string]bool), acking: make(map[string]int),
			}
			f.jobs, f.byID[job.id] = append(f.jobs, job), job
			if failed := f.jobNamed(job.source); failed != nil {
				failed.finished[jobWorkers] = true
			}
			if letter := f.jobNamed(headers[queue.HeaderRedriveSourceID]); letter != nil {
				letter.isSpent = true
				f.w.count("dead letters retried")
			}
		}
	}
}

// applyPage checks that the refs of a page have the same messages as before, except for those that may be freed.
func (f *freeing) applyPage(page *record.RefPage) {
	off := page.First
	for i := range page.Refs {
		ref, first := &page.Refs[i], off
		for end := off + queue.Offset(ref.Count); off < end; off++ {
			switch job := f.jobAt(page.Segment, off); {
			case job == nil: // a job queue's other topics stay empty
				f.w.violation("log", "page %s has the unknown offset %d", page.Key(), off)
			case ref.Dropped():
				f.noteFreed(job, "behind the start")
			case !job.ref.Same(ref):
				job.ref, job.position = *ref, int(off-first)
				f.w.count("jobs copied")
			}
		}
	}
}

func (f *freeing) noteFreed(job *storedJob, how string) {
	if job.isFreed {
		return
	}
	job.isFreed = true
	f.w.count(job.topic + " freed " + how)
	if !job.finished[jobWorkers] && job.acking[jobWorkers] == 0 && job.topic == jobQueueName {
		f.w.count("cancelled jobs freed")
	}
	if why := f.keeps(job); why != "" {
		f.w.violation(ruleFreedEarly, "%s (%s in %s) is freed %s, but %s", job.uid, job.id, job.topic, how, why)
	}
}

// keeps returns why a message must stay, or "".
func (f *freeing) keeps(job *storedJob) string {
	switch {
	case job.topic == jobQueueDead && !job.isSpent && !job.mayBeDiscarded:
		return "it was not retried, redriven or discarded"
	case job.topic == jobQueueName && f.w.model.cause.inst.now() < job.visible.Add(keepFinished):
		return "it is too young"
	}
	for _, of := range f.subs {
		isOwed := of.topic == job.topic && (job.only == "" || job.only == of.sub) && (of.sub != jobWorkers || !f.cancelled[job.uid])
		if isOwed && !job.finished[of.sub] && job.acking[of.sub] == 0 {
			return of.sub + " has not finished it"
		}
	}
	return ""
}

// checkReadable checks that every message that was not freed has its body.
func (f *freeing) checkReadable() {
	for _, job := range f.jobs {
		if job.isFreed {
			continue
		}
		msgs, what := f.w.model.read(&job.ref)
		if what == "" && (!msgs[job.position].sameBody(&job.loggedMessage) || msgs[job.position].key != job.key) {
			what = "its ref has " + msgs[job.position].uid
		}
		if what != "" {
			f.w.violation("durable", "%s (%s) was not freed, but %s", job.uid, job.id, what)
		}
	}
}

// checkFreed checks that a drain has left no large job but the postponed ones, and no spent dead letter.
func (f *freeing) checkFreed() {
	for _, job := range f.jobs {
		if !job.isFreed && (job.isSpent || job.topic == jobQueueName && job.size >= largeJob && job.key != postponedKey) {
			f.w.violation(ruleNotFreed, "%s (%s) is still in %s", job.uid, job.id, job.topic)
		}
	}
}
