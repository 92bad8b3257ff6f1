package fsck

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reports and repairs the records that cannot be decoded, except for pages (pages.go).

// replacement is the repair of a damaged record.
type replacement struct {
	// loss says what the repair gives up. It is empty if the record can be rebuilt.
	loss string
	// rebuilt replaces the record. If it is nil, the record is deleted.
	rebuilt meta.Record
	// dependents are the records that make no sense without it. They are deleted too.
	dependents []meta.Key
	// dependentRanges have more of them, which are listed when the repair runs.
	dependentRanges []meta.Range
	// fix, unless nil, is the whole repair.
	fix func(context.Context) error
}

// checkDamaged reports a record that cannot be decoded.
func (sc *scan) checkDamaged(d *meta.Damaged) {
	kind, owner := record.KindAt(d.At), ownerOf(d.At)
	if kind == meta.KindPayload && d.Cause != meta.CauseKey {
		return // the loss is reported with its messages
	}
	f := &Finding{
		Kind: Corrupt, Topic: string(owner.topic), Segment: owner.seg, Key: d.At.String(),
		Text: d.Corrupt().Error(), Effect: effectOfDamage(kind), Remedy: remedyRestore(),
	}
	if sub := sc.subs[owner.sub]; sub != nil {
		f.Topic, f.Subscription = string(sub.Topic), sub.Name
	}
	if r, ok := sc.replacementFor(d.At, kind, owner); ok {
		sc.offerRepair(f, d, r)
	} else if kind == meta.KindHead {
		f.Remedy += ", or delete the topic and run --repair"
	}
	sc.reportDamaged(f, d)
}

// reportDamaged reports the finding of a damaged record. It withdraws the repair if the record's content may be intact.
func (sc *scan) reportDamaged(f *Finding, d *meta.Damaged) {
	switch d.Cause {
	case meta.CauseFormat:
		f.fix, f.loss, f.Remedy = nil, "", "a newer version has probably written it: use that version"
	case meta.CauseKey:
		f.fix, f.loss, f.Remedy = nil, "", "a server recovers the key when it reads it, and so does --repair; nothing is lost"
	case meta.CauseContent:
	}
	sc.report(f)
}

func effectOfDamage(kind meta.Kind) string {
	switch kind {
	case meta.KindName, meta.KindTopic, meta.KindSegment, meta.KindFork:
		return "the topic cannot be used"
	case meta.KindHead:
		return "nothing can be written to the segment, and its newest messages cannot be read"
	case meta.KindSubscription:
		return "the subscription cannot be used"
	case meta.KindCursor, meta.KindLeafDue, meta.KindChainMark:
		return "the subscription does not get some or all messages of the segment"
	case meta.KindGroupPosition, meta.KindGroupMembers:
		return "the topic's forwards and SNS subscriptions do not get the messages of the segment"
	case meta.KindJobCounter:
		return "the subscription has no totals, cannot announce its end, and may be unable to acknowledge messages"
	case meta.KindCancelMarks:
		return "up to 1,024 jobs cannot be cancelled or looked up, and claims fail when they reach one of them"
	case meta.KindDelayed:
		return "its delayed messages are not delivered; all others are"
	case meta.KindSchedule, meta.KindOccurrence:
		return "the schedule appends nothing"
	}
	return "what the " + kind.String() + " record describes cannot be used"
}

// simpleLosses says what is lost by deleting a record that nothing else depends on.
var simpleLosses = map[meta.Kind]string{
	meta.KindRedirect:         "the ability to read, edit or cancel one edited delayed message; it is still delivered",
	meta.KindAttempt:          "the result of a request with an idempotency key; a retry of it may be stored twice",
	meta.KindDedup:            "a deduplication ID; a duplicate of its message may be stored, and a delayed one loses its name",
	meta.KindDedupOutcome:     "the outcome of a request with deduplication IDs; a duplicate of its messages may be stored",
	meta.KindJobIndex:         "the lookup of some jobs' results, which stay in their result topic",
	meta.KindProducer:         "the last sequence of a producer in one segment; a retry of it may be stored twice",
	meta.KindLease:            "a lease, which is acquired again",
	meta.KindRemoval:          "a pending removal; run --repair again to remove the leftovers",
	meta.KindObjectRelease:    "the record that a part of an object is unused; run --repair again to free it",
	meta.KindProgress:         "the progress of a background task, which starts over",
	meta.KindRebalanceRequest: "a request to scale the topic, which producers repeat",
	meta.KindEvent:            "one entry of the scaling history",
	meta.KindRetained:         "the counts of the messages that retention has dropped so far",
	meta.KindFiles:            "the progress of the Parquet export, which may export messages again",
	meta.KindCleaner:          "the progress of compaction by key, which starts over",
	meta.KindCancelMarks:      "the cancellation of up to 1,024 jobs, which then run if they are still waiting",
	meta.KindKeyList:          "a copy of some messages' keys, which claims read from their batches instead",
	meta.KindUnlocatedJobs:    "the status of some delayed or redriven jobs, once their bodies are freed",
	meta.KindJobProgress:      "the last progress of a job",
	meta.KindJobCounter:       "a part of a subscription's totals, whose jobs then count as removed",
	meta.KindRateBuckets:      "the recent use of a rate limit, which then allows one extra burst",
	meta.KindConsumers:        "the names of a subscription's consumers, which their next requests repeat",
	meta.KindRoster:           "an obsolete list of consumers, which nothing reads",
	meta.KindRosterTimes:      "an obsolete list of consumers, which nothing reads",
	meta.KindTriggerState:     "the health and the last error of a trigger",
	meta.KindRedriveRequest:   "a running redrive; cancel it and start it again",
	meta.KindFormat:           "the number of the stored format, which the next start of a server stores again",
	meta.KindServer:           "the registration of a server, which its next heartbeat repeats",
	meta.KindAssignments:      "a record of an older version, which is not used",
	meta.KindPeerSecret:       "the secret for calls between servers, which create a new one",
	meta.KindSigningKey:       "the key that signs SNS notifications; restart all servers, which then create a new one",
	meta.KindActivity:         "a reminder for the background tasks, which their scan of all topics writes again",
	meta.KindLossReport:       "a list of messages that a failover has lost, which is also in a server's log",
	meta.KindOutboxCheckpoint: "the checkpoint of an outbox, whose last batch may be sent again; run spillway outbox resume",
}

// replacementFor returns the repair of a damaged record. It reports false if a repair would lose intact messages, reuse
// message IDs or free bytes that are in use.
func (sc *scan) replacementFor(key meta.Key, kind meta.Kind, owner partition) (replacement, bool) {
	switch kind {
	case meta.KindName:
		return replacement{loss: fmt.Sprintf("the name %q; its topic is now lost.ID, which you can rename, or its link is gone", key.SK)}, !sc.nameMayBeIntact()
	case meta.KindHead:
		seg := sc.segment(owner.seg)
		return replacement{loss: "a segment of a deleted topic"}, seg.desc != nil && sc.deleting(seg.topic) && !sc.forked(seg.topic)
	case meta.KindSubscription:
		name := strings.TrimPrefix(key.SK, record.SubscriptionPrefix)
		return replacement{loss: fmt.Sprintf("the settings, trigger and position of subscription %q; create it again", name)}, true
	case meta.KindGroupPosition:
		return replacement{loss: lossSinceJoining, fix: sc.fixCursorGroup(owner.seg)}, true
	case meta.KindGroupMembers:
		return replacement{loss: lossOfLead, fix: sc.fixCursorGroup(owner.seg)}, true
	case meta.KindCursor:
		if g := sc.groups[owner.seg]; g != nil && g.intact() && g.members.Has(owner.sub) && key == record.CursorKey(owner.sub, owner.seg) {
			return replacement{fix: sc.fixCursorGroup(owner.seg)}, true
		}
		return cursorReplacement(key), true
	case meta.KindLeafDue, meta.KindChainMark:
		rebuilt := record.CursorIndexAt(key)
		return replacement{rebuilt: rebuilt}, rebuilt != nil
	case meta.KindDelayed:
		return sc.delayedReplacement(key, owner.topic), true
	case meta.KindSchedule:
		return sc.scheduleReplacement(key), true
	case meta.KindOccurrence:
		return sc.occurrenceReplacement(key), true
	case meta.KindReaderGroup, meta.KindReaderMember:
		_, name, _ := strings.Cut(key.SK, "/")
		name, _, _ = strings.Cut(name, "/")
		return replacement{
			loss:       fmt.Sprintf("the checkpoints of reader group %q, which starts again as a new group", name),
			dependents: []meta.Key{record.ReaderGroupKey(owner.topic, name)}, dependentRanges: []meta.Range{record.ReaderMembers(owner.topic, name)},
		}, true
	case meta.KindRedrive:
		r := replacement{loss: fmt.Sprintf("the redrive %s; start it again for the messages that it has not moved", key.SK)}
		if request, running := sc.redrives[key.SK]; running {
			r.dependents = []meta.Key{request}
		}
		return r, true
	case meta.KindLoadSample:
		return replacement{loss: "the topic's load samples, which are measured again", dependentRanges: []meta.Range{{PK: key.PK}}}, true
	case meta.KindWork, meta.KindRetentionWork:
		return sc.workReplacement(key), true
	case meta.KindArchive:
		return replacement{fix: sc.fixArchiveTotals(owner.topic)}, true
	}
	loss, ok := simpleLosses[kind]
	return replacement{loss: loss}, ok
}

// cursorReplacement deletes the whole cursor that a record belongs to. It always includes the shards, because the record that says
// whether there are any may be damaged.
func cursorReplacement(key meta.Key) replacement {
	r := replacement{loss: "the subscription's progress in the segment, so its finished messages are delivered again"}
	sub, seg := record.ParseCursorPK(key.PK)
	for _, pk := range append(record.ShardPKs(sub, seg), record.CursorPK(sub, seg)) {
		r.dependentRanges = append(r.dependentRanges, meta.Range{PK: pk})
	}
	return r
}

func (sc *scan) delayedReplacement(key meta.Key, topic queue.TopicID) replacement {
	visible, entry, ok := record.SplitTimedSK(key.SK)
	if !ok {
		return replacement{loss: "the delayed messages of one request"}
	}
	first := queue.DelayedID{Visible: visible, Entry: queue.EntryID(entry)}
	for _, f := range sc.redirects {
		if f.Topic == topic && f.Entry == first.Entry && f.Visible == visible {
			return replacement{loss: fmt.Sprintf("the delayed message %s, due at %s", f.Home, visible), dependents: []meta.Key{f.Key()}}
		}
	}
	return replacement{loss: fmt.Sprintf("the delayed message %s, and any others of its request that were also due at %s", first, visible)}
}

func (sc *scan) scheduleReplacement(key meta.Key) replacement {
	_, name, _ := strings.Cut(key.SK, "/")
	r := replacement{loss: fmt.Sprintf("the schedule %q; add it again", name)}
	for o := range sc.occurrences {
		if record.ScheduleKey(o.Topic, o.Name) == key {
			r.dependents = append(r.dependents, o.Key())
		}
	}
	return r
}

// occurrenceReplacement rebuilds an occurrence from its schedule, or deletes it if no schedule expects it.
func (sc *scan) occurrenceReplacement(key meta.Key) replacement {
	for _, o := range sc.schedules {
		if o.Key() == key {
			return replacement{rebuilt: &o}
		}
	}
	return replacement{}
}

func (sc *scan) workReplacement(key meta.Key) replacement {
	due, id, ok := record.SplitTimedSK(key.SK)
	if topic, retains := strings.CutPrefix(id, "retain/"); ok && retains {
		return replacement{rebuilt: &record.RetentionWork{Due: due, Topic: queue.TopicID(topic)}}
	}
	if seg := sc.segments[queue.SegmentID(id)]; ok && seg != nil {
		return replacement{rebuilt: sc.newWork(due, queue.SegmentID(id), seg.topic)}
	}
	return replacement{loss: "a list of unused data; run --repair again in two days to free it"}
}

// offerRepair makes r the repair of a damaged record's finding.
func (sc *scan) offerRepair(f *Finding, d *meta.Damaged, r replacement) {
	f.loss, f.Remedy, f.fix = r.loss, remedyOfLoss(r.loss), r.fix
	if r.fix == nil {
		f.fix = func(ctx context.Context) error { return sc.replace(ctx, d.At, r) }
	}
}

func remedyOfLoss(loss string) string {
	if loss == "" {
		return "--repair rebuilds it and loses nothing"
	}
	return "restore a backup, or run --repair, which gives up " + loss
}

// replace executes the repair of a damaged record. It changes that record last, so the next check finds an interrupted
// repair again.
func (sc *scan) replace(ctx context.Context, key meta.Key, r replacement) error {
	// Writes to a damaged record have no condition, so make sure that it has not been repaired or replaced since the scan.
	_, err := sc.Meta.Get(ctx, key)
	if _, damaged := meta.AsDamaged(err); !damaged {
		if queue.Is(err, queue.KindNotFound) {
			return nil
		}
		return err
	}
	dependents := r.dependents
	for _, q := range r.dependentRanges {
		q.IncludeDamaged, q.Reverse = true, true // a cursor's first record goes after its leaves
		for item, err := range meta.Items(ctx, sc.Meta, q) {
			if err != nil {
				return err
			}
			dependents = append(dependents, item.Record.Key())
		}
	}
	var ops []meta.Op
	for _, k := range dependents {
		if k != key {
			ops = append(ops, meta.Delete{Key: k, Kind: record.KindAt(k)})
		}
	}
	if r.rebuilt != nil {
		ops = append(ops, meta.Put{Record: r.rebuilt, Version: meta.NewVersion(sc.IDs)})
	} else {
		ops = append(ops, meta.Delete{Key: key, Kind: record.KindAt(key)})
	}
	for chunk := range slices.Chunk(ops, meta.MaxTransactOps) {
		if err := sc.fixByWriting(chunk...)(ctx); err != nil {
			return err
		}
	}
	return nil
}

// nameMayBeIntact reports whether some name cannot be decoded although its content is not damaged. A topic that seems to
// have no name may then have that one.
func (sc *scan) nameMayBeIntact() bool {
	return slices.ContainsFunc(sc.damaged, func(d *meta.Damaged) bool { return d.At.PK == record.NamespacePK && d.Cause != meta.CauseContent })
}
