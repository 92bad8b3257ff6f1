package record

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the records through which a job's result is found (see package lookup).

const (
	jobIndexPK = "jobs"
	// jobIndexShards is the number of partitions of one owner's records.
	jobIndexShards = 16
	// A record holds the jobs that are less than 2^resultLevels offsets from its pivot. That of delayed jobs can hold a whole
	// entry of the delayed index.
	resultLevels    = 8
	promotionLevels = 14
	// redriveSuffix ends the Subject of a redrive index. That has a record for each job, because a job can have several dead letters.
	redriveSuffix = "/r"
	// maxDetailsBytes limits the JobDetails of one record. Further jobs get further records.
	maxDetailsBytes = 32 << 10
)

// JobOutcome says what a transaction has done with the jobs of a JobIndex.
type JobOutcome uint8

// The values of JobOutcome.
const (
	// JobsAppended means that Refs has the jobs' results or, after a promotion or a redrive, the jobs themselves.
	JobsAppended JobOutcome = iota
	// JobsDeadLettered means that the jobs went to a dead-letter topic. Refs has the dead letters, if DeadLetterTopic is set.
	JobsDeadLettered
	JobsCancelled
	// JobsAcknowledged means that the jobs have succeeded without a result. Only a job queue records that.
	JobsAcknowledged
	// JobsDropped means that delayed jobs have expired or were purged.
	JobsDropped
)

// JobIndex says where one transaction has put some jobs. A result index leads from a job's offset to its outcome, and a redrive
// index to the message that continues it. A promotion index leads from a delayed job's index in its entry to its message. Both
// numbers are called the job's position.
type JobIndex struct {
	JobIndexID
	// Pivot is the position of one of the jobs. A job leaves its subscription or entry only once, so no other transaction
	// writes the same key, except after a seek.
	Pivot uint64
	// Round is the ID that the subscription had, and Destination the ID of its result topic. A promotion index has neither.
	Round            queue.SubscriptionID
	Destination      queue.TopicID
	Outcome          JobOutcome
	DeadLetterTopic  queue.TopicID
	Written, Expires queue.Millis
	// Committed is the At of the transaction's appends.
	Committed queue.Millis
	// Failed is set in a redrive index: the Committed of the record whose dead letter was redriven.
	Failed queue.Millis
	// Located means that the offsets of Refs are set, which takes a second write.
	Located bool
	Refs    []IndexedRef
	// Runs has the jobs, in ascending order.
	Runs []JobRun
	// Details describes the jobs of Runs, in the same order. It is empty if nothing is known about any of them.
	Details []DetailsRun
	// Submitted has the times of the jobs of Runs in the same way.
	Submitted []TimeRun
	// Replayed says that the record may have replaced one from before a seek, which may have had other jobs too.
	Replayed bool
}

// TimeRun is the time of Count jobs.
type TimeRun struct {
	At    queue.Millis
	Count uint32
}

// JobDetails is what a lookup still tells about a job when its message is gone.
type JobDetails struct {
	Key string
	// Attempts counts the deliveries. Reason is why the job was dead-lettered.
	Attempts uint32
	Reason   string
}

// DetailsRun describes Count jobs.
type DetailsRun struct {
	JobDetails
	Count uint32
}

// IndexedRef identifies a ref that a transaction has appended.
type IndexedRef struct {
	Segment      queue.SegmentID
	ID           RefID
	First, Count uint32
	Offset       queue.Offset
}

// Matches reports whether r is the ref, with all of its messages in their original places.
func (x *IndexedRef) Matches(r *Ref) bool {
	return r.ID == x.ID && r.First == x.First && r.Count == x.Count
}

// JobRun maps Count consecutive positions to the consecutive messages of JobIndex.Refs[Ref] that begin with its message Index.
// Ref and Index are 0 in a record without refs.
type JobRun struct {
	Position          uint64
	Count, Ref, Index uint32
}

// JobIndexID names the records that share one sequence of positions.
type JobIndexID struct {
	// Owner is the result of ResultIndexOwner or PromotionIndexOwner.
	Owner string
	// Subject is a segment's ID, or the visible time and ID of a delayed entry.
	Subject string
}

// ResultIndexOwner returns the owner of a subscription's index. A seek does not change it, so a purge hides no results.
func ResultIndexOwner(sub *Subscription) string {
	return string(sub.Topic) + "/" + sub.Name + "/" + strconv.FormatInt(int64(sub.Created), 10)
}

// PromotionIndexOwner returns the owner of the index of a topic's promoted jobs.
func PromotionIndexOwner(topic queue.TopicID) string { return string(topic) }

// ResultIndexID returns the index of a subscription's jobs in a segment.
func ResultIndexID(sub *Subscription, segment queue.SegmentID) JobIndexID {
	return JobIndexID{ResultIndexOwner(sub), string(segment)}
}

// RedriveIndexID returns the index of the redrives of a subscription's failed jobs in a segment.
func RedriveIndexID(sub *Subscription, segment queue.SegmentID) JobIndexID {
	return JobIndexID{ResultIndexOwner(sub), string(segment) + redriveSuffix}
}

// RedriveIndexKey returns the key of the record that leads from a failed job to its new message.
func RedriveIndexKey(sub *Subscription, job queue.MessageID) meta.Key {
	return RedriveIndexID(sub, job.Segment).key(uint64(job.Offset))
}

// PromotionIndexID returns the index of the delayed jobs whose IDs differ from id only in their Index.
func PromotionIndexID(topic queue.TopicID, id queue.DelayedID) JobIndexID {
	return JobIndexID{PromotionIndexOwner(topic), DelayedSK(id.Visible, id.Entry)}
}

// JobIndexPKs returns the partitions of an owner's records.
func JobIndexPKs(owner string) []string {
	pks := make([]string, jobIndexShards)
	for shard := range pks {
		pks[shard] = jobIndexShardPK(owner, uint64(shard))
	}
	return pks
}

func jobIndexShardPK(owner string, shard uint64) string {
	return jobIndexPK + "/" + owner + "/" + strconv.FormatUint(shard, 10)
}

func (id JobIndexID) key(pivot uint64) meta.Key {
	sk := fmt.Sprintf("%s/%x", id.Subject, pivot)
	return meta.Key{PK: jobIndexShardPK(id.Owner, xxhash.Sum64String(sk)%jobIndexShards), SK: sk}
}

func (id JobIndexID) levels() int {
	switch {
	case !strings.Contains(id.Owner, "/"):
		return promotionLevels
	case strings.HasSuffix(id.Subject, redriveSuffix):
		return 0
	}
	return resultLevels
}

// Keys returns all keys under which the record of a job can be. Its pivot is the job's position, rounded down or up to a
// multiple of a power of 2. That gives at most 10 keys in a result index, and 16 in a promotion index.
func (id JobIndexID) Keys(position uint64) []meta.Key {
	var pivots []uint64
	for level := range id.levels() + 1 {
		mask := uint64(1)<<level - 1
		pivots = append(pivots, position&^mask, (position+mask)&^mask)
	}
	slices.Sort(pivots)
	var keys []meta.Key
	for _, pivot := range slices.Compact(pivots) {
		keys = append(keys, id.key(pivot))
	}
	return keys
}

// CancelledJobKey returns the key of a job's cancel, which is an Ending of its own. Another outcome of the job or of a neighbor may be there instead.
func CancelledJobKey(sub *Subscription, job queue.MessageID) meta.Key {
	return ResultIndexID(sub, job.Segment).key(uint64(job.Offset))
}

// unlimitedJobAge stands in for the retention age of a topic that has none.
const unlimitedJobAge = 30 * 24 * time.Hour

// jobQueueAge is how long a job may wait in a job queue, whose retention drops only finished jobs, without losing its first ID. It also
// stands in for the retention age of its dead letters.
const jobQueueAge = 366 * 24 * time.Hour

// FailureLifetime returns how long a job queue's lookups need the record of a job whose dead letter is in a topic, or 0 for another subscription.
func (s *Subscription) FailureLifetime(dead *Topic) time.Duration {
	if !s.JobQueue {
		return 0
	}
	return min(cmp.Or(dead.Config.Times().Age, jobQueueAge), jobQueueAge)
}

// ForwardingLifetime returns how long a subscription's lookups need a record that leads to a job's new message, or 0 if it has none.
// The job can wait until retention drops it, and then run until its claim expires. Its lookup time begins after that.
func (s *Subscription) ForwardingLifetime(topic *Topic) time.Duration {
	switch age := topic.Config.Times().Age; {
	case s.ResultLookup == 0:
		return 0
	case age > 0:
		return age + queue.MaxVisibilityTimeout + s.ResultLookup
	case s.JobQueue:
		return jobQueueAge + s.ResultLookup
	}
	return unlimitedJobAge + s.ResultLookup
}

// IndexedJob is a job, and the message that a transaction appends for it: message Index of Ref. The jobs of one record either all
// have a Ref, or none has.
type IndexedJob struct {
	Position uint64
	Ref      IndexedRef
	Index    uint32
	JobDetails
	// Submitted is when the job's message was sent, or 0 if that is unknown.
	Submitted queue.Millis
}

// partition gives the position with the most trailing zeros a record, which takes the jobs that have it among their Keys, as far
// as their details fit. It does the same for the remaining jobs on each side.
func (x *JobIndex) partition(jobs []IndexedJob) []*JobIndex {
	if len(jobs) == 0 {
		return nil
	}
	levels := x.levels()
	level := func(job IndexedJob) int { return min(bits.TrailingZeros64(job.Position), levels) }
	pivot := slices.MaxFunc(jobs, func(a, b IndexedJob) int { return cmp.Compare(level(a), level(b)) })
	for reach := uint64(1) << level(pivot); ; reach /= 2 {
		lo := slices.IndexFunc(jobs, func(job IndexedJob) bool { return job.Position+reach > pivot.Position })
		hi := lo
		rec := *x
		rec.Pivot = pivot.Position
		for ; hi < len(jobs) && jobs[hi].Position < pivot.Position+reach; hi++ {
			rec.add(jobs[hi])
		}
		if len(rec.Details) == 1 && rec.Details[0].JobDetails == (JobDetails{}) {
			rec.Details = nil
		}
		if len(rec.Submitted) == 1 && rec.Submitted[0].At == 0 {
			rec.Submitted = nil
		}
		if reach == 1 || rec.detailsBytes() <= maxDetailsBytes {
			return slices.Concat(x.partition(jobs[:lo]), []*JobIndex{&rec}, x.partition(jobs[hi:]))
		}
	}
}

func (x *JobIndex) detailsBytes() (n int) {
	for _, d := range x.Details {
		n += len(d.Key) + len(d.Reason)
	}
	return n
}

// add adds a job whose position is above all others.
func (x *JobIndex) add(job IndexedJob) {
	if n := len(x.Details); n > 0 && x.Details[n-1].JobDetails == job.JobDetails {
		x.Details[n-1].Count++
	} else {
		x.Details = append(x.Details, DetailsRun{job.JobDetails, 1})
	}
	if n := len(x.Submitted); n > 0 && x.Submitted[n-1].At == job.Submitted {
		x.Submitted[n-1].Count++
	} else {
		x.Submitted = append(x.Submitted, TimeRun{job.Submitted, 1})
	}
	run := JobRun{Position: job.Position, Count: 1}
	if x.hasRefs() {
		i := slices.Index(x.Refs, job.Ref)
		if i < 0 {
			i, x.Refs = len(x.Refs), append(x.Refs, job.Ref)
		}
		run.Ref, run.Index = uint32(i), job.Index
	}
	if n := len(x.Runs); n > 0 {
		last := &x.Runs[n-1]
		continuesRef := !x.hasRefs() || last.Ref == run.Ref && last.Index+last.Count == run.Index
		if continuesRef && last.Position+uint64(last.Count) == run.Position {
			last.Count++
			return
		}
	}
	x.Runs = append(x.Runs, run)
}

func (x *JobIndex) hasRefs() bool { return x.Outcome == JobsAppended || x.DeadLetterTopic != "" }

// Find returns the job at a position, if the record has it.
func (x *JobIndex) Find(position uint64) (_ IndexedJob, found bool) {
	var before uint32
	for _, run := range x.Runs {
		if position < run.Position || position-run.Position >= uint64(run.Count) {
			before += run.Count
			continue
		}
		inRun := uint32(position - run.Position)
		job := IndexedJob{Position: position, JobDetails: x.detailsOf(before + inRun), Submitted: x.submittedOf(before + inRun)}
		if x.hasRefs() {
			job.Ref, job.Index = x.Refs[run.Ref], run.Index+inRun
		}
		return job, true
	}
	return IndexedJob{}, false
}

// detailsOf returns the details of the record's nth job.
func (x *JobIndex) detailsOf(nth uint32) JobDetails {
	for _, d := range x.Details {
		if nth < d.Count {
			return d.JobDetails
		}
		nth -= d.Count
	}
	return JobDetails{}
}

func (x *JobIndex) submittedOf(nth uint32) queue.Millis {
	for _, t := range x.Submitted {
		if nth < t.Count {
			return t.At
		}
		nth -= t.Count
	}
	return 0
}

// LocateJobs returns the ops that add the offsets to the JobIndex records of a committed transaction, and delete its UnlocatedJobs. The puts
// are conditional, so that a late one cannot restore a record that was deleted or replaced.
func LocateJobs(ops []meta.Op, results []meta.Result, ids *queue.IDs) (puts []meta.Op) {
	var offsets map[IndexedRef]queue.Offset
	for _, op := range ops {
		put, _ := op.(meta.Put)
		if list, ok := put.Record.(*UnlocatedJobs); ok {
			puts = append(puts, meta.Delete{Key: list.Key(), Kind: list.Kind()})
		}
		written, ok := put.Record.(*JobIndex)
		if !ok || !written.hasRefs() {
			continue
		}
		if offsets == nil {
			offsets = appendedOffsets(ops, results)
		}
		rec := *written
		rec.Located, rec.Refs = true, slices.Clone(rec.Refs)
		for i, ref := range rec.Refs {
			rec.Refs[i].Offset = offsets[ref]
		}
		puts = append(puts, meta.Put{Record: &rec, If: meta.At(put.Version), Version: meta.NewVersion(ids)})
	}
	return puts
}

func appendedOffsets(ops []meta.Op, results []meta.Result) map[IndexedRef]queue.Offset {
	offsets := make(map[IndexedRef]queue.Offset)
	for i, op := range ops {
		a, _ := op.(Append)
		offset := results[i].Offset
		for j := range a.Refs {
			offsets[a.Refs[j].In(a.Segment)] = offset
			offset += queue.Offset(a.Refs[j].Count)
		}
	}
	return offsets
}

// In returns the identity that the ref has once it is appended to a segment.
func (r *Ref) In(segment queue.SegmentID) IndexedRef {
	return IndexedRef{Segment: segment, ID: r.ID, First: r.First, Count: r.Count}
}

// Key implements meta.Record.
func (x *JobIndex) Key() meta.Key { return x.key(x.Pivot) }

// Kind implements meta.Record.
func (x *JobIndex) Kind() meta.Kind { return meta.KindJobIndex }

// ExpiresAt implements meta.Expiring.
func (x *JobIndex) ExpiresAt() queue.Millis { return x.Expires }

func (x *JobIndex) setKey(key meta.Key) bool {
	owner := strings.TrimPrefix(key.PK, jobIndexPK+"/")
	i, j := strings.LastIndexByte(owner, '/'), strings.LastIndexByte(key.SK, '/')
	if i < 0 || j < 0 {
		return false
	}
	pivot, err := strconv.ParseUint(key.SK[j+1:], 16, 64)
	x.Owner, x.Subject, x.Pivot = owner[:i], key.SK[:j], pivot
	return err == nil && x.Key() == key
}

// The flags of a JobIndex.
const (
	jobsDeadLettered = 1 << iota
	jobsLocated
	jobsCancelled
	jobsAcknowledged
	// jobsDetailed means that DeadLetterTopic and Details follow the runs.
	jobsDetailed
	jobsDropped
	// jobsRedriven means that Failed follows, and jobsTimed that Submitted ends the record.
	jobsRedriven
	jobsTimed
	jobsReplayed
)

var outcomeFlags = [...]uint64{
	JobsDeadLettered: jobsDeadLettered, JobsCancelled: jobsCancelled, JobsAcknowledged: jobsAcknowledged, JobsDropped: jobsDropped,
}

func (x *JobIndex) code(c *coder) {
	flags := outcomeFlags[x.Outcome]
	if x.DeadLetterTopic != "" || len(x.Details) > 0 {
		flags |= jobsDetailed
	}
	if x.Located {
		flags |= jobsLocated
	}
	if x.Failed != 0 {
		flags |= jobsRedriven
	}
	if len(x.Submitted) > 0 {
		flags |= jobsTimed
	}
	if x.Replayed {
		flags |= jobsReplayed
	}
	c.flags(&flags, jobsReplayed<<1-1)
	if c.reading {
		outcome := slices.Index(outcomeFlags[:], flags&^(jobsLocated|jobsDetailed|jobsRedriven|jobsTimed|jobsReplayed))
		if outcome < 0 {
			c.fail(errOverflow)
			return
		}
		x.Outcome, x.Located, x.Replayed = JobOutcome(outcome), flags&jobsLocated != 0, flags&jobsReplayed != 0
	}
	text(c, &x.Round)
	text(c, &x.Destination)
	number(c, &x.Written)
	number(c, &x.Expires)
	number(c, &x.Committed)
	list(c, &x.Refs, len(RefID{}), func(r *IndexedRef) {
		text(c, &r.Segment)
		c.raw(r.ID[:])
		number(c, &r.First)
		number(c, &r.Count)
		number(c, &r.Offset)
	})
	list(c, &x.Runs, 4, func(r *JobRun) {
		fromPivot := int64(r.Position - x.Pivot)
		distance(c, &fromPivot, 0)
		number(c, &r.Count)
		number(c, &r.Ref)
		number(c, &r.Index)
		if c.reading {
			r.Position = x.Pivot + uint64(fromPivot)
		}
	})
	if flags&jobsDetailed != 0 {
		text(c, &x.DeadLetterTopic)
		list(c, &x.Details, 4, func(d *DetailsRun) {
			number(c, &d.Count)
			text(c, &d.Key)
			number(c, &d.Attempts)
			text(c, &d.Reason)
		})
	}
	if flags&jobsRedriven != 0 {
		number(c, &x.Failed)
	}
	if flags&jobsTimed != 0 {
		previous := x.Written
		list(c, &x.Submitted, 2, func(t *TimeRun) {
			number(c, &t.Count)
			distance(c, &t.At, previous)
			previous = t.At
		})
	}
	if c.reading && x.hasRefs() && slices.ContainsFunc(x.Runs, func(r JobRun) bool { return int(r.Ref) >= len(x.Refs) }) {
		c.fail(errOverflow)
	}
}
