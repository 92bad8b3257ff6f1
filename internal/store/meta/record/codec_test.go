package record_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	segID = queue.SegmentID("seg0000000000000")
	subID = queue.SubscriptionID("sub0000000000000")
	topID = queue.TopicID("top0000000000000")
)

// inlineRef returns a typical ref of a small produce request.
func inlineRef() record.Ref {
	return record.Ref{
		Kind: record.RefBatch, Inline: true, ID: record.RefID{1, 2, 3}, Object: "01j8zq4m0v7e2k9d3c5b6a1f", Len: 1100, Count: 10, Total: 10,
		Prefix: 180, Created: 1_785_000_000_000, Bytes: 1000,
	}
}

func fullRef() record.Ref {
	return record.Ref{
		Kind: record.RefPayload, ID: record.RefID{9, 8}, Object: "uploads/2026/x", Pos: 1 << 40, Len: 5 << 30, First: 1, Count: 2, Prefix: 3,
		CRC: 0xdeadbeef, HasCRC: true, Created: 1_785_000_000_000, Visible: 1_785_000_900_000, DefaultTTL: 60_000,
		MinExpires: 1_785_000_060_000, MaxExpires: 1_785_009_999_999, Bytes: 5 << 30, Slot: 65535, Key: []byte("k"), Headers: []byte{1, 0},
		Total: 70000, Reference: record.RefID{7, 6},
	}
}

func golden() map[string]meta.Item {
	home := queue.DelayedID{Visible: 1_785_000_000_500, Entry: "ent0000000000000", Index: 3}
	load := record.Load{Commits: 12}
	load.Buckets[0], load.Buckets[15] = 5, 7
	return map[string]meta.Item{
		"name":           {Version: 1, Record: &record.Name{Name: "shop.orders", Topic: topID, Created: 1_785_000_000_000}},
		"topic":          {Version: 2, Record: &record.Topic{ID: topID, State: record.TopicOpen, Epoch: 7, Config: record.TopicConfig{DefaultDelay: time.Second, MaxMessageBytes: 1 << 20, MinSegments: 2, Attributes: map[string]string{"b": "<2>", "a": "1"}}, Created: 5, Modified: 6}},
		"topic_switched": {Version: 2, Record: &record.Topic{ID: topID, State: record.TopicOpen, Config: record.TopicConfig{MaxMessageBytes: 1 << 20, MinSegments: 2}, Created: 5, Modified: 6, DelayedUntil: 8, TimesChanged: 6}},
		"segment":        {Version: 3, Record: &record.Segment{Topic: topID, ID: segID, Range: queue.Ring(), Epoch: 3, Predecessors: []queue.SegmentID{"seg0000000000001"}, Created: 9}},
		"head_load": {Version: 4, Record: &record.Head{
			Segment: segID, Sealed: true, Epoch: 3, Range: queue.SlotRange{Lo: 100, Hi: 65536}, Start: 2, Next: 112, Bytes: 1 << 33, TailFirst: 100,
			Tail: []record.Ref{inlineRef(), fullRef()}, LastAppend: 1_785_000_000_001, Load: load,
			Producers: record.Producers{}.With("p1", record.ProducerState{Sequence: 9, First: 100, Count: 10, At: 1_785_000_000_000}).
				With("p0", record.ProducerState{Sequence: 1}),
		}},
		"head_dropped": {Record: &record.Head{Segment: segID, Range: queue.Ring(), Start: 7, Next: 9, TailFirst: 9, Bytes: 300, Dropped: 200}},
		"link":         {Version: 1, Record: &record.Name{Name: "shop.orders", Target: topID, Link: "shop.green", Created: 5}},
		"name_renamed": {Version: 1, Record: &record.Name{Name: "c", Topic: topID, Created: 5, Sealed: true, First: "a", Former: "b"}},
		"topic_fork": {Version: 2, Record: &record.Topic{
			ID: topID, State: record.TopicOpen, Name: "c", Links: []string{"l"}, Start: record.Cut{Behind: 2}, Depth: 1, Forks: []queue.TopicID{topID},
		}},
		"fork": {Version: 3, Record: &record.Fork{
			Topic: topID, Parent: topID, Depth: 1, Epoch: 3, End: record.Cut{Behind: 3, Marks: map[queue.SegmentID]record.Mark{segID: {Offset: 7, Bytes: 70}}},
			At: "latest", Last: []queue.SegmentID{segID}, First: []queue.SegmentID{"seg0000000000001"}, Segments: 4, Created: 5,
		}},
		"head_moved":   {Record: &record.Head{Segment: segID, Range: queue.Ring(), ProducersEvicted: true}},
		"producer":     {Version: 20, Record: &record.ProducerRecord{Segment: segID, ID: "p1/now", ProducerState: record.ProducerState{Sequence: 9, First: 100, Count: 10, At: 1_785_000_000_000}}},
		"head_empty":   {Record: &record.Head{Segment: segID, Range: queue.Ring()}},
		"page":         {Version: 5, Record: &record.RefPage{Segment: segID, First: 1 << 40, Refs: []record.Ref{fullRef(), inlineRef()}}},
		"payload":      {Record: &record.Payload{ID: "01j8zq4m0v7e2k9d3c5b6a1f", Data: []byte("bytes\x00")}},
		"subscription": {Version: 6, Record: &record.Subscription{Topic: topID, Name: "s", ID: subID, SubscriptionConfig: record.SubscriptionConfig{VisibilityTimeout: 30 * time.Second, MaxInFlight: 5, Backoff: []time.Duration{time.Second}}, Cut: map[queue.SegmentID]queue.Offset{segID: 5}}},
		"cursor": {Record: &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 1000, Next: 1050,
			Claims: map[queue.ClaimID]record.Claim{
				{2}: {ID: queue.ClaimID{2}, Attempt: 1, Parts: []record.Part{{OffsetRange: record.OffsetRange{Lo: 1000, Hi: 1010}, Expires: 1_785_000_030_000}, {OffsetRange: record.OffsetRange{Lo: 1012, Hi: 1020}, Expires: 1_785_000_040_000}}},
				{1}: {ID: queue.ClaimID{1}, Attempt: 3, Parts: []record.Part{{OffsetRange: record.OffsetRange{Lo: 1030, Hi: 1050}, Expires: 1_785_000_031_000}}},
			},
			Done:    []record.OffsetRange{{Lo: 1010, Hi: 1012}, {Lo: 1020, Hi: 1025}},
			Retries: []record.Retry{{OffsetRange: record.OffsetRange{Lo: 1025, Hi: 1030}, Attempts: 2, NotBefore: 1_785_000_001_000, Isolate: true, Reason: "timeout"}},
		}},
		"cursor_diagnosis": {Record: &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 7, Next: 8, LastClaim: 1_785_000_000_000,
			Claims: map[queue.ClaimID]record.Claim{{1}: {
				ID: queue.ClaimID{1}, Attempt: 3, FirstDelivered: 1_784_000_000_000, Reason: "there is no customer “c42”",
				Parts: []record.Part{{OffsetRange: record.OffsetRange{Lo: 7, Hi: 8}, Expires: 1_785_000_030_000}},
			}},
		}},
		"cursor_leaves": {Record: &record.Cursor{Subscription: subID, Segment: segID, Committed: 9, Next: 9, Leaves: record.Leaves{Version: 3, End: 9}, LeafClaims: 8}},
		"leaf": {Version: 20, Record: &record.Cursor{
			Subscription: subID, Segment: segID, Leaf: "00000000000003e8", Committed: 1000, Next: 1010, Leaves: record.Leaves{Version: 1, End: 1005},
			Retries: []record.Retry{{OffsetRange: record.OffsetRange{Lo: 1000, Hi: 1010}, Attempts: 1}},
		}},
		"cursor_distribution_begun": {Record: &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 7, Next: 9,
			Leaves:  record.Leaves{Version: 1, Distribution: record.Distribution{State: record.DistributionBegun, At: 1_785_000_000_000}},
			Retries: []record.Retry{{OffsetRange: record.OffsetRange{Lo: 7, Hi: 9}, Attempts: 1, FirstDelivered: 1_784_000_000_000}},
		}},
		"cursor_distribution_abandoned": {Record: &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 9, Next: 9,
			Leaves: record.Leaves{Version: 4, End: 9, Distribution: record.Distribution{State: record.DistributionAbandoned, At: 1_785_000_000_000}},
		}},
		"cursor_distribution_unsharded": {Record: &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 9, Next: 9,
			Leaves: record.Leaves{Version: 4, End: 9, Distribution: record.Distribution{State: record.DistributionUnsharded, At: 1_785_000_000_000}},
		}},
		"cursor_distribution_sorting": {Record: &record.Cursor{
			Subscription: subID, Segment: segID, Committed: 9, Next: 9,
			Leaves: record.Leaves{Version: 4, End: 9, Distribution: record.Distribution{State: record.DistributionSorting, At: 1_785_000_000_000}},
		}},
		"key_list": {Version: 23, Record: &record.KeyList{
			Subscription: subID, Segment: segID, Last: 1002, Keys: []record.KeyHash{0x0102030405060708, 0, 1<<64 - 1}, Expires: 1_785_003_600_000,
		}},
		"leaf_distributed": {Version: 20, Record: &record.Cursor{
			Subscription: subID, Segment: segID, Leaf: "00000000000003e8", Committed: 1000, Next: 1010,
			Leaves:  record.Leaves{Distribution: record.Distribution{State: record.DistributionWritten, At: 1_785_000_000_000}},
			Retries: []record.Retry{{OffsetRange: record.OffsetRange{Lo: 1000, Hi: 1010}, NotBefore: 1_785_000_000_000}},
		}},
		"due":   {Version: 21, Record: &record.LeafDue{Subscription: subID, Segment: segID, At: 1_785_000_000_000, Leaf: "00000000000003e8"}},
		"chain": {Version: 22, Record: &record.ChainMark{Subscription: subID, Segment: segID, Chain: record.ChainOf(7)}},
		"delayed_purges": {Version: 7, Record: &record.Delayed{
			Topic: topID, Visible: 1_785_000_900_000, ID: "ent0000000000001", Ref: fullRef(), Slots: []queue.Slot{1}, Home: &home, Purges: 2,
		}},
		"topic_paused": {Version: 2, Record: &record.Topic{
			ID: topID, State: record.TopicOpen, Paused: true, Purges: 2, PurgingUntil: 9,
		}},
		"delayed": {Version: 7, Record: &record.Delayed{
			Topic: topID, Shard: 1, Visible: 1_785_000_900_000, ID: "ent0000000000001", Ref: fullRef(),
			Slots: []queue.Slot{1, 1, 500, 65535}, Sizes: []uint32{10, 0, 1 << 20, 7}, Removed: []uint32{0, 2}, Home: &home,
		}},
		"forward":   {Version: 8, Record: &record.Redirect{Topic: topID, Home: home, Visible: 1_785_000_900_000, Entry: "ent0000000000001"}},
		"attempt":   {Version: 9, Record: &record.Attempt{Topic: topID, Token: "k-ab", Hash: "00ff", Sequence: 3, Nonce: [16]byte{1}, Created: 1, Deadline: 2, Delayed: []byte("[]"), Response: []byte("{}"), Expires: 3}},
		"lease":     {Version: 10, Record: &record.Lease{Name: "compact/" + string(segID), Owner: "o", Epoch: 4, TTL: time.Minute, Free: true, Value: 1 << 40}},
		"work":      {Version: 11, Record: &record.Work{Due: 1_785_000_900_000, Segment: segID}},
		"drop":      {Version: 12, Record: &record.Garbage{Due: 1_785_000_900_000, ID: "drop000000000000", Pending: true, Runs: []record.Run{{Object: "batches/x", Pos: 1, First: 2, Count: 3, Total: 4}, {Object: "01j8", Inline: true, Reference: "0a", Count: 1, Total: 1}}}},
		"again":     {Version: 12, Record: &record.Garbage{Due: 1_785_000_900_000, ID: "drop000000000000", Recheck: true, Runs: []record.Run{{Object: "01j8", Inline: true}}}},
		"hold":      {Version: 13, Record: &record.ObjectReference{Object: "01j8", Inline: true, ID: "0a", Total: 2, Created: 1_785_000_900_000}},
		"freed":     {Version: 14, Record: &record.ObjectRelease{Run: record.Run{Object: "batches/x", Pos: 1, First: 2, Count: 3, Total: 4}}},
		"condemned": {Version: 15, Record: &record.Tombstone{Object: "batches/x", Expires: 1_785_000_900_000}},
		"watch":     {Version: 17, Record: &record.RebalanceRequest{Topic: topID, Name: "shop.orders", LastContention: 1_785_000_000_000, Written: 1_785_000_000_001}},
		"gauge":     {Version: 18, Record: &record.LoadSample{Topic: topID, Number: 3, At: 1_785_000_000_000, Segments: []record.SegmentLoad{{ID: segID, Messages: 9, Bytes: 8, Commits: 7, Rates: [queue.RateWindowCount]record.Rate{{Messages: 1.5, Bytes: 2e9, Commits: 0.25}}, Hot: true}}}},
		"event":     {Version: 19, Record: &record.Event{At: 1_785_000_000_000, ID: "ev00000000000000", Topic: topID, Name: "shop.orders", Action: record.ActionSplit, LeaderEpoch: 4, Segments: []queue.SegmentID{segID}, Successors: []queue.SegmentID{"seg0000000000001"}, Ranges: []queue.SlotRange{queue.Ring()}, Reason: "2-minute rate"}},
		"archived":  {Version: 20, Record: &record.ArchivedSegment{Segment: record.Segment{Topic: topID, ID: segID, Range: queue.Ring(), Epoch: 3, Successors: []queue.SegmentID{"seg0000000000001"}, Created: 9, Sealed: 10}, Next: 11}},
		"archive":   {Version: 21, Record: &record.Archive{Topic: topID, Segments: 1, Messages: 11, Bytes: 1 << 40}},
		"progress":  {Version: 16, Record: &record.Progress{Name: "uploads", After: "uploads/x", Again: 5}},
		"files": {Version: 25, Record: &record.FilesCheckpoint{
			Topic: topID, Due: 1_785_000_900_000, Behind: 3, Marks: map[queue.SegmentID]record.FilesMark{segID: {Next: 7, Bytes: 300}},
			Plan: []record.FilesRange{{Segment: segID, From: 7, To: 9}},
		}},
		"reader_group": {Version: 23, Record: &record.ReaderGroup{
			Topic: topID, Name: "index", Created: 1_785_000_000_000, Deleted: 1_785_000_900_000, Epoch: 4, After: record.ArchiveSK(2, segID),
			Pending: []record.PendingSegment{{ID: segID, Epoch: 2, Range: queue.SlotRange{Lo: 7, Hi: 900}, Offset: 17}},
		}},
		"head_awake": {Version: 4, Record: &record.Head{Segment: segID, LastAppend: 9, AwakeUntil: map[string]queue.Millis{"a": 5, "b": 10_009}}},
		"rate_buckets": {Version: 70, Record: &record.RateBuckets{
			RateShard: record.RateShard{Topic: topID, Subscription: "workers", Number: 8},
			Buckets:   []record.RateBucket{{Key: 7, Used: 1_500_000, At: 9}}, Expires: 1 << 45,
		}},
		"consumers": {Version: 67, Record: &record.Consumers{
			Subscription: "sub", Recent: []record.Consumer{{Name: "web-1:42", Seen: 9, EmptyPoll: 8}}, Expires: 99,
		}},
		"roster":       {Version: 72, Record: &record.Roster{ID: "id", Revision: 2, Expires: 1 << 45, Members: []record.RosterMember{{Subscription: subID, Name: "web-1:42"}}}},
		"roster_times": {Version: 73, Record: &record.RosterTimes{ID: "id", Revision: 2, Written: 12, Expires: 1 << 45, Times: []record.MemberTimes{{Seen: 9, EmptyPoll: 8}}}},
		"trigger_state": {Version: 26, Record: &record.TriggerState{
			Trigger: "a", Owner: 7, Until: 8, Modified: 1, Expires: 9,
			TriggerHealth: record.TriggerHealth{LastSuccess: 2, LastFailure: 3, LastError: "status 500", Failures: 5, Cooldown: time.Second, RetryAt: 4},
		}},
		"trigger_state_probing": {Version: 26, Record: &record.TriggerState{
			Trigger: "a", Modified: 1, Expires: 9, TriggerHealth: record.TriggerHealth{
				Failures: 5, Cooldown: 2 * time.Second, RetryAt: 4, ProbeCooldown: time.Second, ProbeAt: 3, Rejections: 300, DeferredUntil: 8,
				FailedKeys: []record.FailedKey{{Hash: 1<<63 + 1, Failures: 2, Retried: true, At: 3}, {}},
			},
		}},
		"subscription_trigger": {Version: 27, Record: &record.Subscription{Topic: topID, Name: "s", ID: subID, Trigger: &record.Trigger{
			ID: "a", Created: 1, Modified: 2, TriggerConfig: record.TriggerConfig{
				Function: "f", URL: "u", Command: "c", Secret: "s", BatchSize: 3, BatchWindow: 4, Concurrency: 5, Timeout: 6, MaxHops: 7, Declared: true,
			},
		}}},
		"reader_member": {Version: 24, Record: &record.ReaderMember{
			Topic: topID, Group: "index", ID: "a", Epoch: 3, TTL: queue.MinReaderLease, Seen: 1_785_000_000_000,
			Leases: []record.SegmentLease{{Segment: segID, Epoch: 4, Offset: 19}},
		}},
		"occurrence": {Version: 26, Record: &record.Occurrence{At: 1_785_000_900_000, Topic: topID, Name: "daily"}},
		"schedule": {Version: 27, Record: &record.Schedule{
			Topic: topID, Name: "daily", Timing: record.Timing{Cron: "0 9 * * *", Zone: "UTC", Interval: time.Second}, Created: 1, Last: 2, Next: 3, Error: "fenced",
			Message: record.ScheduledMessage{Key: []byte("k"), Body: []byte{255}, Headers: map[string]string{"a": "b"}, TTL: time.Hour},
		}},
		"cleaner": {Version: 22, Record: &record.CleanerCheckpoint{
			Topic: topID, Due: 1_785_000_900_000, Behind: 3, Marks: map[queue.SegmentID]record.CleanerMark{segID: {Clean: 1, Upto: queue.MaxOffset, Settled: 1}},
			Kept: 5, Tombstones: 2, Ended: 1_785_000_000_000, Settled: 1_784_000_000_000,
			Pass: &record.CleanerPass{Epoch: 1, Segment: segID, Offset: 7, Expire: true, Kept: 3, Tombstones: 1},
		}},
		"page_key_hashes":    {Version: 5, Record: &record.RefPage{Segment: segID, First: 7, Refs: []record.Ref{refOfKeys("customer-7"), refOfKeys("")}}},
		"page_key_hash_list": {Version: 5, Record: &record.RefPage{Segment: segID, First: 7, Refs: []record.Ref{refOfKeys("a", "", "abc")}}},
		"page_dropped":       {Version: 5, Record: &record.RefPage{Segment: segID, First: 7, Refs: []record.Ref{record.DroppedRef(10_000, 1_785_000_000_000), inlineRef()}}},
		"removal":            {Version: 17, Record: &record.Removal{Due: 1_785_000_900_000, Topic: topID, Name: "shop.orders", Subscription: subID, Pending: true, Dead: true, Found: true, After: segID}},

		"dedup": {Version: 26, Record: &record.Dedup{
			Topic: topID, Hash: "00ff", Index: 2, Entry: "ent0000000000001", Visible: 6, Expires: 7,
			Commit: record.DedupCommit{Producer: record.Sequence{ID: "p/1", Number: 3}, Created: 4, Until: 5, Segment: segID, Epoch: 8, FenceEpoch: 9, Ref: record.RefID{1}, First: 10},
		}},
		"dedup_forwarded": {Version: 26, Record: &record.Dedup{
			Topic: topID, Hash: "00ff", Index: 2, Visible: 6, RequestID: 1 << 63,
			Commit: record.DedupCommit{Producer: record.Sequence{ID: "p/1", Number: 3}, Created: 4, Until: 5, Segment: segID},
		}},
		"dedup_waiting": {Version: 26, Record: &record.Dedup{
			Topic: topID, Hash: "00ff", Index: 2, Entry: "ent0000000000001", Visible: 6,
			Commit:  record.DedupCommit{Producer: record.Sequence{ID: "p/1", Number: 3}, Created: 4, Until: 5, Ref: record.RefID{1}},
			Waiting: []record.Named{{ID: queue.DelayedID{Visible: 7, Entry: "ent0000000000002", Index: 8}, Due: 9}},
		}},
		"dedup_outcome": {Version: 27, Record: &record.DedupOutcome{Topic: topID, Commit: "s/p/3", Stored: true, Offset: 11, Expires: 12}},
		"job_index": {Version: 28, Record: &record.JobIndex{
			JobIndexID: record.JobIndexID{Owner: string(topID) + "/workers/5", Subject: string(segID)}, Pivot: 256, Round: subID, Destination: topID,
			Written: 6, Expires: 7, Committed: 5, Located: true,
			Refs: []record.IndexedRef{{Segment: segID, ID: record.RefID{1}, First: 2, Count: 9, Offset: 300}},
			Runs: []record.JobRun{{Position: 250, Count: 8, Index: 1}, {Position: 260, Count: 1}},
		}},
		"cancel_marks": {Version: 28, Record: &record.CancelMarks{
			Owner: string(topID) + "/workers/5", Segment: segID, First: 2048, Requested: record.BlockSet{5, 127: 128}, Confirmed: record.BlockSet{4},
		}},
		"unlocated_jobs": {Version: 28, Record: &record.UnlocatedJobs{
			Topic: topID, ID: "id", Records: [][2]string{{"jobs/owner/3", "entry/0"}}, Written: 6, Expires: 7,
		}},
		"job_progress": {Version: 28, Record: &record.JobProgress{
			Owner: string(topID) + "/workers/5", Job: queue.MessageID{Segment: segID, Offset: 300}, Round: subID, Expires: 9, Value: []byte(`{"percent":40}`),
		}},
		"job_index_dead_lettered": {Version: 28, Record: &record.JobIndex{
			JobIndexID: record.PromotionIndexID(topID, queue.DelayedID{Visible: 4, Entry: "ent0000000000001"}),
			Outcome:    record.JobsDeadLettered, Written: 6, Expires: 7, Runs: []record.JobRun{{Count: 2}},
		}},
		"job_index_redriven": {Version: 28, Record: &record.JobIndex{
			JobIndexID: record.JobIndexID{Owner: string(topID) + "/workers/5", Subject: string(segID) + "/r"}, Pivot: 3, Round: subID,
			Written: 6, Expires: 7, Committed: 5, Failed: 4,
			Refs: []record.IndexedRef{{Segment: segID, ID: record.RefID{1}, Count: 1}}, Runs: []record.JobRun{{Position: 3, Count: 1}},
		}},
		"job_index_detailed": {Version: 28, Record: &record.JobIndex{
			JobIndexID: record.JobIndexID{Owner: string(topID) + "/workers/5", Subject: string(segID)}, Pivot: 256, Round: subID, Destination: topID,
			Outcome: record.JobsDeadLettered, DeadLetterTopic: topID, Written: 6, Expires: 7, Committed: 5,
			Refs:    []record.IndexedRef{{Segment: segID, ID: record.RefID{1}, Count: 1}},
			Runs:    []record.JobRun{{Position: 256, Count: 1}},
			Details: []record.DetailsRun{{JobDetails: record.JobDetails{Key: "k", Attempts: 3, Reason: "bad"}, Count: 1}},
		}},
		"redrive": {Version: 52, Record: &record.Redrive{
			Topic: topID, ID: "19f9a0c1e00abcde", Name: "shop.failed", SubscriptionID: subID, ToID: topID,
			RedriveConfig: record.RedriveConfig{Subscription: "look", To: "shop.orders", Rate: 5, Filter: record.RedriveFilter{From: 1, Until: 2, Reason: "rejected", Key: []byte("k")}},
			Epoch:         3, Ends: map[queue.SegmentID]queue.Offset{segID: 9}, After: record.ArchiveSK(2, segID), Segment: segID, Offset: 7, Due: 8,
			State: record.RedriveRunning, Total: 9, Moved: 4, Unmatched: 2, Skipped: 1, Reason: "busy", Created: 5, Modified: 6,
		}},
		"redrive_ids": {Version: 52, Record: &record.Redrive{
			Topic: topID, ID: "19f9a0c1e00abcde", Name: "shop.failed", SubscriptionID: subID, Epoch: 3, Created: 5, Modified: 6,
			RedriveConfig: record.RedriveConfig{Subscription: "look", Filter: record.RedriveFilter{IDs: []string{string(segID) + "-1", string(segID) + "-7"}}},
			State:         record.RedriveRunning, Total: 2, Skipped: 1, SkippedIDs: []string{string(segID) + "-1"},
		}},
		"format":          {Version: 61, Record: &record.Format{Number: 2}},
		"redrive_request": {Version: 53, Record: &record.RedriveRequest{Topic: topID, Subscription: "look", ID: "19f9a0c1e00abcde"}},

		"server": {Version: 62, Record: &record.Server{
			ID: "a", Address: "http://127.0.0.1:1", Version: "v1", Started: 1, Heartbeat: 2, Interval: time.Second, Leader: true, Disabled: true,
			Leaving: true, Load: 9, Busiest: []record.BusySegment{{Topic: "t", Segment: "s", Load: 8, Inherited: "b"}}, Unreachable: []string{"b"},
		}},
		"assignments": {Version: 63, Record: &record.Assignments{Segments: []record.Assignment{{Topic: "t", Segment: "s", Owner: "a"}}}},
		"peer_secret": {Version: 64, Record: &record.PeerSecret{Secret: []byte("example")}},
		"signing_key": {Version: 68, Record: &record.SigningKey{PrivateKey: []byte("key"), Certificate: []byte("certificate")}},
		"losses": {Version: 71, Record: &record.LossReport{ID: "id", Primary: 1, Found: 2, Expires: 1 << 42, Ranges: []record.LostRange{
			{Topic: "t", Segment: "s", Entry: "e", Visible: 3, First: 4, End: 5, Since: 6, Until: 7},
		}}},
		"job_counter":    {Record: &record.JobCounter{Round: "r", Shard: 31, JobCounts: record.JobCounts{Succeeded: 3, DeadLettered: 2, DelayedDeadLettered: 1}}},
		"activity":       {Version: 76, Record: &record.Activity{Subject: "t", Name: "orders", Due: 1, Since: 2, Until: 4, AffectsOthersUntil: 3}},
		"group_position": {Version: 74, Record: &record.GroupPosition{Segment: segID, Members: 7, Next: 3, Through: "a", End: 5, Advanced: 9}},
		"group_members":  {Version: 75, Record: &record.GroupMembers{Segment: segID, IDs: []queue.SubscriptionID{"a", "b"}, Ahead: map[queue.SubscriptionID]queue.Offset{"b": 6}}},

		"outbox": {Version: 69, Record: &record.OutboxCheckpoint{Outbox: "id", Database: "app", Batch: 7, Token: "token", Sent: []byte{5}, Closed: true}},

		"work_topic": {Version: 11, Record: &record.Work{Due: 1_785_000_900_000, Segment: segID, Topic: topID}},

		"retention_work": {Version: 23, Record: &record.RetentionWork{Due: 1_785_000_900_000, Topic: topID}},
		"retained": {Version: 24, Record: &record.Retained{
			Topic: topID, Due: 1_785_000_900_000, Wait: time.Minute, Unread: map[string]uint64{"s": 3},
			Dropped: map[record.DropReason]record.Dropped{record.DropAge: {Messages: 5, Bytes: 500, Last: 1_785_000_000_000}},
		}},
	}
}

// TestGolden checks that version 1 of the format is still read and written unchanged. A missing file is created if
// SPILLWAY_WRITE_GOLDEN is set. An existing one is never overwritten, because a changed file means a changed format,
// which needs a new version.
func TestGolden(t *testing.T) {
	for name, item := range golden() {
		t.Run(name, func(t *testing.T) {
			data, err := record.Encode(nil, &item)
			if err != nil {
				t.Fatal(err)
			}
			path := filepath.Join("testdata", "v1", name+".hex")
			if _, err := os.Stat(path); os.Getenv("SPILLWAY_WRITE_GOLDEN") != "" && err != nil {
				if err := os.WriteFile(path, []byte(hex.Dump(data)), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if got := hex.Dump(data); got != string(want) {
				t.Errorf("encodes to\n%s\nwant\n%s", got, want)
			}
			item.Size = len(data)
			got, err := record.Decode(item.Record.Key(), parseDump(t, string(want)))
			if err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(got, item) {
				t.Errorf("decodes to\n%+v\nwant\n%+v", got.Record, item.Record)
			}
		})
	}
}

// TestDecodeHeadWithLegacyTotals decodes a head from when the load had its own totals of messages and bytes.
func TestDecodeHeadWithLegacyTotals(t *testing.T) {
	dump, err := os.ReadFile(filepath.Join("testdata", "v1", "head.hex"))
	if err != nil {
		t.Fatal(err)
	}
	want := golden()["head_load"]
	head, _ := want.Record.(*record.Head)
	head.Load.Commits = 0
	data := parseDump(t, string(dump))
	want.Size = len(data)
	if got, err := record.Decode(head.Key(), data); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("decodes to\n%+v, %v\nwant\n%+v", got.Record, err, head)
	}
}

func TestDecodeUnknownDistributionState(t *testing.T) {
	for _, state := range []record.DistributionState{record.DistributionSorting + 1, 200} {
		cursor := &record.Cursor{Subscription: subID, Segment: segID, Leaves: record.Leaves{Distribution: record.Distribution{State: state}}}
		data, err := record.Encode(nil, &meta.Item{Record: cursor})
		if err != nil {
			t.Fatal(err)
		}
		_, err = record.Decode(cursor.Key(), data)
		if damaged, ok := meta.AsDamaged(err); !ok || damaged.Cause != meta.CauseFormat {
			t.Errorf("state %d: got %v, want CauseFormat", state, err)
		}
	}
}

// parseDump parses the output of hex.Dump.
func parseDump(t *testing.T, dump string) (data []byte) {
	t.Helper()
	for line := range strings.Lines(dump) {
		if len(line) < 60 {
			continue
		}
		b, err := hex.DecodeString(strings.ReplaceAll(line[8:58], " ", ""))
		if err != nil {
			t.Fatal(err)
		}
		data = append(data, b...)
	}
	return data
}

func TestRefIsSmall(t *testing.T) {
	ref := inlineRef()
	if n := len(record.AppendRef(nil, &ref)); n >= 80 {
		t.Errorf("an inline ref takes %d bytes, want fewer than 80", n)
	}
	for _, r := range []record.Ref{inlineRef(), fullRef(), {}, {Key: []byte{}, Headers: []byte{}}} {
		got, err := record.DecodeRef(record.AppendRef(nil, &r))
		if err != nil || !reflect.DeepEqual(got, r) {
			t.Errorf("round trip of %+v returned %+v, %v", r, got, err)
		}
	}
	if _, err := record.DecodeRef(append(record.AppendRef(nil, &ref), 0)); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("a byte too many: got %v, want KindCorrupt", err)
	}
}

// TestCorruption flips every bit and truncates at every byte. Decode must fail every time, and never panic.
func TestCorruption(t *testing.T) {
	for name, item := range golden() {
		t.Run(name, func(t *testing.T) {
			data, err := record.Encode(nil, &item)
			if err != nil {
				t.Fatal(err)
			}
			key := item.Record.Key()
			corrupt := func(what string, key meta.Key, data []byte) {
				t.Helper()
				if _, err := record.Decode(key, data); !queue.Is(err, queue.KindCorrupt) {
					t.Errorf("%s: got %v, want KindCorrupt", what, err)
				}
			}
			for i := range len(data) * 8 {
				bad := bytes.Clone(data)
				bad[i/8] ^= 1 << (i % 8)
				corrupt(fmt.Sprintf("bit %d", i), key, bad)
			}
			for i := range data {
				corrupt(fmt.Sprintf("cut at %d", i), key, data[:i])
			}
			corrupt("a byte too many", key, append(bytes.Clone(data), 0))
			corrupt("another sort key", meta.Key{PK: key.PK, SK: key.SK + "x"}, data)
			corrupt("another partition", meta.Key{PK: "z" + key.PK, SK: key.SK}, data)
			corrupt("no key", meta.Key{}, data)
		})
	}
}

func TestEncodeRejectsUnstorableRecords(t *testing.T) {
	for name, tc := range map[string]struct {
		record meta.Record
		kind   queue.Kind
	}{
		"too large":                 {&record.Payload{ID: "x", Data: make([]byte, meta.MaxRecordBytes)}, queue.KindTooLarge},
		"segment id that is a path": {&record.Cursor{Subscription: "a", Segment: "b/c"}, queue.KindInvalid},
	} {
		if _, err := record.Encode(nil, &meta.Item{Record: tc.record}); !queue.Is(err, tc.kind) {
			t.Errorf("%s: got %v, want %v", name, err, tc.kind)
		}
	}
}

// FuzzDecode checks that no input causes a panic, and that any decoded record survives a round trip. It fixes the
// checksum first, because the fuzzer would never get past it.
func FuzzDecode(f *testing.F) {
	f.Add(leaseKey.PK, leaseKey.SK, advisoryFrame(meta.KindLease, leaseKey, "\x01\x01a", leaseBody))
	for _, item := range golden() {
		data, err := record.Encode(nil, &item)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(item.Record.Key().PK, item.Record.Key().SK, data)
	}
	f.Fuzz(func(t *testing.T, pk, sk string, data []byte) {
		key := meta.Key{PK: pk, SK: sk}
		record.FixChecksum(key, data)
		item, err := record.Decode(key, data)
		if err != nil {
			if !queue.Is(err, queue.KindCorrupt) {
				t.Fatalf("got error %v, want KindCorrupt", err)
			}
			return
		}
		again, err := record.Encode(nil, &item)
		if err != nil {
			return // too large, or an ID with a slash
		}
		second, err := record.Decode(key, again)
		if err != nil {
			t.Fatalf("round trip of %+v failed: %v", item.Record, err)
		}
		third, err := record.Encode(nil, &second)
		if err != nil || !bytes.Equal(again, third) {
			t.Fatalf("round trip of %+v returned %+v (%v)", item.Record, second.Record, err)
		}
	})
}

func BenchmarkEncodeHead(b *testing.B) {
	head := &record.Head{Segment: segID, Range: queue.Ring(), Next: 480}
	for i := range 48 {
		r := inlineRef()
		r.ID[5] = byte(i)
		head.Tail = append(head.Tail, r)
	}
	item := &meta.Item{Record: head}
	buf, err := record.Encode(nil, item)
	if err != nil {
		b.Fatal(err)
	}
	b.Run("encode", func(b *testing.B) {
		b.SetBytes(int64(len(buf)))
		b.ReportAllocs()
		for b.Loop() {
			buf, _ = record.Encode(buf[:0], item)
		}
	})
	b.Run("decode", func(b *testing.B) {
		b.SetBytes(int64(len(buf)))
		b.ReportAllocs()
		for b.Loop() {
			if _, err := record.Decode(head.Key(), buf); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("append", func(b *testing.B) {
		op := record.Append{Segment: segID, Refs: []record.Ref{{Kind: record.RefBatch, ID: record.RefID{7}, Count: 10}}}
		b.ReportAllocs()
		for b.Loop() {
			if _, _, err := op.Change(item); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// TestFrameSum checks a frame's checksum against the definition of the format.
func TestFrameSum(t *testing.T) {
	for _, rec := range []meta.Record{
		&record.Payload{ID: "0000000000001-0123456789abcdef", Data: []byte("body")}, &record.Name{Name: "shop.orders.eu"}, &record.Name{Name: "ü"},
	} {
		data, err := record.Encode(nil, &meta.Item{Record: rec, Version: 9})
		if err != nil {
			t.Fatal(err)
		}
		key := rec.Key()
		all := append([]byte(key.PK+"\x00"+key.SK), data[:10]...)
		want := crc32.Checksum(append(all, data[14:]...), crc32.MakeTable(crc32.Castagnoli))
		if got := binary.BigEndian.Uint32(data[10:]); got != want {
			t.Errorf("%v: checksum %08x, want %08x", key, got, want)
		}
	}
}
