package compact_test

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// The free bytes of a volume of 1000 MB, whose reserve is 200 MB.
const (
	emptyDisk      = 1000 << 20
	nearlyFullDisk = 300 << 20
	fullDisk       = 200 << 20
)

// folder is the only process of a data folder, on a volume whose free space the test sets.
type folder struct {
	*fixture
	free int64
}

// bodyFile exports only bodies. The Parquet library pools encoders with channels, which cannot pass between synctest bubbles.
type bodyFile struct{ w io.Writer }

func (f bodyFile) Write(row *queue.Row) error {
	_, err := f.w.Write(row.Body)
	return err
}

func (bodyFile) Close() error { return nil }

// inFolder runs a test on a fake clock, with a topic "t" that has the given config.
func inFolder(t *testing.T, config topics.Config, test func(f *folder)) {
	faketime.Test(t, func(t *testing.T) {
		f := &folder{free: emptyDisk}
		disk := diskspace.New("", diskspace.Options{Measure: func(string) (int64, int64, error) { return emptyDisk, f.free, nil }})
		f.fixture = &fixture{System: testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{
			Disk: disk, Profile: system.Embedded(), Compact: compact.Tuning{TargetBytes: 20_000},
			Files: func(w io.Writer) compact.FileWriter { return bodyFile{w} },
		})}
		config.Delays, config.MaxDelay = record.DelaysAllowed, 100*time.Hour
		f.CreateTopic("t", config)
		test(f)
	})
}

// reclaim calls Reclaim for a minute, as a server does, and checks the stores after each call.
func (f *folder) reclaim() {
	f.T.Helper()
	for range time.Minute / compact.ReclaimInterval {
		time.Sleep(compact.ReclaimInterval)
		f.Must(f.Compact.Reclaim(f.T.Context()))
		f.wantConsistent()
	}
}

// runFor runs the compactor every two minutes, as a server does.
func (f *folder) runFor(d time.Duration) {
	f.T.Helper()
	for range d / (2 * time.Minute) {
		time.Sleep(2 * time.Minute)
		f.Must(f.Compact.Run(f.T.Context()))
	}
}

func (f *folder) wantConsistent() {
	f.T.Helper()
	if found := f.Fsck(); len(found) > 0 {
		f.T.Fatalf("fsck found %q", found)
	}
}

func (f *folder) wantStored(when string, want int) {
	f.T.Helper()
	if got := f.countStored(); got != want {
		f.T.Fatalf("%s: %d objects and payload records are stored, want %d; objects: %q", when, got, want, f.ObjectKeys())
	}
}

// sendPage sends a page of three objects, which are old enough to be merged by the next run.
func (f *folder) sendPage() {
	for range 3 {
		f.Send("t", large(1)...)
	}
	f.rollAll("t")
	time.Sleep(queue.CompactAge + time.Minute)
	f.scheduleMerge("t")
}

func (f *folder) merge() {
	f.T.Helper()
	if report, err := f.Compact.Run(f.T.Context()); err != nil || report.Objects != 1 {
		f.T.Fatalf("merge: %+v, %v", report, err)
	}
}

// sendEveryKind leaves a merged object with its sources, a new page, a tail, an upload and a delayed message.
func (f *folder) sendEveryKind() {
	before := f.countStored()
	f.sendPage()
	f.merge()
	f.Send("t", sized(2, 10)...)
	f.rollAll("t")
	f.Send("t", large(2)...)
	f.Must(f.submit("t", f.upload("t", "uploaded")))
	f.Send("t", produce.Message{Body: []byte("delayed"), Delay: 50 * time.Hour, HasDelay: true})
	f.wantStored("after sending", before+8)
}

func (f *folder) purge(topic string)  { f.Must(f.Delay.Purge(f.T.Context(), topic)) }
func (f *folder) remove(topic string) { f.Must(f.Topics.Delete(f.T.Context(), topic)) }

func eachDrop(t *testing.T, test func(t *testing.T, drop func(*folder, string))) {
	t.Run("purge", func(t *testing.T) { test(t, (*folder).purge) })
	t.Run("delete", func(t *testing.T) { test(t, (*folder).remove) })
}

func TestShortDiskFreesDroppedBodiesWithinAMinute(t *testing.T) {
	eachDrop(t, func(t *testing.T, drop func(*folder, string)) {
		for _, later := range []time.Duration{0, 4 * time.Minute, 30 * time.Minute} {
			inFolder(t, topics.Config{}, func(f *folder) {
				f.sendEveryKind()
				drop(f, "t")
				f.runFor(later)
				f.WantOps("Reclaim with space", "", func() { f.Must(f.Compact.Reclaim(f.T.Context())) })
				f.wantStored("with space", 8)
				f.Restart()
				f.free = fullDisk
				f.Must(f.Compact.Reclaim(f.T.Context()))
				f.free = emptyDisk // what has begun is finished
				f.reclaim()
				f.wantStored("after a shortage that began "+later.String()+" later", 0)
				time.Sleep(time.Minute) // a shortage is remembered for two
				f.WantOps("Reclaim after the shortage", "", func() { f.Must(f.Compact.Reclaim(f.T.Context())) })
				f.runFor(4 * time.Hour)
				f.Audit()
			})
		}
	})
}

func TestDroppedBodiesAreDeletedInTimeWithoutAShortage(t *testing.T) {
	eachDrop(t, func(t *testing.T, drop func(*folder, string)) {
		inFolder(t, topics.Config{}, func(f *folder) {
			f.sendEveryKind()
			drop(f, "t")
			f.runFor(2*time.Hour + 15*time.Minute)
			f.wantStored("after 2 h 15 min", 0)
		})
	})
}

func TestReclaimSurvivesAFaultAtEachStoreCall_Slow(t *testing.T) {
	eachDrop(t, func(t *testing.T, drop func(*folder, string)) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			inFolder(t, topics.Config{}, func(f *folder) {
				f.CreateTopic("dead", topics.Config{})
				f.Subscribe("t", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
				f.Send("t", large(2)...)
				f.deadLetter(f.Process, "t", 1)
				f.purge("t")
				f.free = nearlyFullDisk
				f.reclaim()
				f.free = emptyDisk
				f.sendEveryKind()
				want := f.read("dead")
				drop(f, "t")
				f.free = fullDisk
				faulty := f.NewProcess(testsys.WithFaults(plan))
				for range 7 {
					time.Sleep(compact.ReclaimInterval)
					_ = faulty.Compact.Reclaim(f.T.Context())
					f.wantConsistent()
				}
				f.Restart()
				f.reclaim()
				f.wantStored("a minute after the restart", 1)
				f.wantMessages("dead letters", f.read("dead"), want)
			})
		})
	})
}

func TestReclaimKeepsWhatIsSentAfterAPurge(t *testing.T) {
	inFolder(t, topics.Config{}, func(f *folder) {
		f.sendEveryKind()
		f.purge("t")
		f.Send("t", large(1)...)
		f.Send("t", produce.Message{Body: []byte("precedes the purged entry"), Delay: time.Hour, HasDelay: true})
		want := f.read("t")
		f.free = fullDisk
		f.reclaim()
		f.wantStored("after the purge", 2)
		f.wantMessages("later messages", f.read("t"), want)
	})
}

func TestReclaimKeepsABatchThatIsPartlyTruncated(t *testing.T) {
	inFolder(t, topics.Config{}, func(f *folder) {
		f.Send("t", large(2)...)
		f.Send("t", large(2)...)
		before := topics.Start{Kind: topics.StartMessage, Message: queue.MessageID{Segment: f.firstSegment("t"), Offset: 3}}
		f.Must(f.Topics.Truncate(f.T.Context(), "t", before))
		want := f.read("t")
		f.free = fullDisk
		f.reclaim()
		f.wantStored("after the truncation", 1)
		f.wantMessages("the last message", f.read("t"), want)
	})
}

func TestReclaimDeletesExportedFiles(t *testing.T) {
	eachDrop(t, func(t *testing.T, drop func(*folder, string)) {
		inFolder(t, topics.Config{Files: record.FilesParquet}, func(f *folder) {
			f.Send("t", large(1)...)
			time.Sleep(2 * day)
			f.runFor(2 * time.Minute)
			f.wantStored("after the export", 2)
			f.free = fullDisk
			drop(f, "t")
			f.reclaim()
			f.wantStored("after the drop", 0)
		})
	})
}

func TestReclaimAppliesRetentionEarly(t *testing.T) {
	inFolder(t, withRetention(topics.Retention{Consumed: time.Minute}), func(f *folder) {
		f.Subscribe("t", "sub", topics.SubscriptionConfig{})
		f.runFor(2 * time.Minute)
		f.Send("t", large(1)...)
		f.free = fullDisk
		f.reclaim()
		f.wantStored("while the message is unfinished", 1)
		f.Must(f.Backlog.Purge(f.T.Context(), "t", "sub"))
		f.reclaim()
		f.wantStored("after the subscription's purge", 0)
	})
}

func TestReclaimKeepsWhatForksAndDeadLettersNeed(t *testing.T) {
	holders := map[string]func(f *folder){
		"fork": func(f *folder) {
			f.Must(f.Topics.Fork(f.T.Context(), "t", "holder", topics.Start{Kind: topics.StartLatest}))
		},
		"dead letter": func(f *folder) { f.deadLetter(f.Process, "t", 1) },
	}
	for name, hold := range holders {
		t.Run(name, func(t *testing.T) {
			eachDrop(t, func(t *testing.T, drop func(*folder, string)) {
				inFolder(t, topics.Config{}, func(f *folder) {
					if name == "dead letter" {
						f.CreateTopic("holder", topics.Config{})
						f.Subscribe("t", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "holder"})
					}
					f.Send("t", large(2)...)
					hold(f)
					f.Send("t", large(2)...)
					want := f.read("holder")
					f.free = fullDisk
					drop(f, "t")
					f.reclaim()
					f.wantStored("with a holder", 1)
					f.wantMessages("holder", f.read("holder"), want)
					drop(f, "holder")
					f.reclaim()
					f.wantStored("without a holder", 0)
				})
			})
		})
	}
}

// claimURL claims one message by reference, and returns its object.
func (f *folder) claimURL() string {
	f.T.Helper()
	claimed, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "sub", MaxMessages: 1, ByReference: true})
	f.Must(err)
	return claimed.Deliveries[0].Ref.Object
}

func TestReclaimWaitsForURLs(t *testing.T) {
	for name, tc := range map[string]struct {
		restart bool
		kept    int
	}{"this process": {kept: 1}, "previous process": {restart: true, kept: 2}} {
		t.Run(name, func(t *testing.T) {
			inFolder(t, topics.Config{}, func(f *folder) {
				f.Subscribe("t", "sub", topics.SubscriptionConfig{})
				f.Send("t", large(1)...)
				f.Send("t", large(1)...)
				f.Send("t", sized(1, 10)...)
				object := f.claimURL()
				if tc.restart {
					f.Restart()
				}
				f.free = fullDisk
				f.purge("t")
				for range queue.PresignTTL / time.Minute {
					f.reclaim()
					f.Must(f.Compact.Run(f.T.Context()))
					f.wantStored("while the URL is valid", tc.kept)
					f.Must(f.Objects.Head(f.T.Context(), object))
				}
				time.Sleep(time.Minute)
				f.reclaim()
				f.wantStored("after the URL has expired", 0)
			})
		})
	}
}

func TestCachedPageYieldsNoURLOfADeletedObject(t *testing.T) {
	inFolder(t, topics.Config{}, func(f *folder) {
		f.Subscribe("t", "sub", topics.SubscriptionConfig{})
		f.sendPage()
		want := f.readWith(f.Process, "t")
		f.merge()
		f.free = fullDisk
		f.reclaim()
		f.wantStored("after the merge", 1)
		f.Must(f.Objects.Head(f.T.Context(), f.claimURL()))
		f.wantMessages("merged messages", f.readWith(f.Process, "t"), want)
	})
}

func TestReadThatOutlastsTheShortGraceIsRetryable(t *testing.T) {
	eachDrop(t, func(t *testing.T, drop func(*folder, string)) {
		inFolder(t, topics.Config{}, func(f *folder) {
			f.Send("t", large(1)...)
			f.Restart()
			f.free = fullDisk
			// The request reserves memory after it has read the refs, and before it reads the bodies.
			ctx := logview.WithReserve(f.T.Context(), func(context.Context, int64) error {
				drop(f, "t")
				f.reclaim()
				f.wantStored("during the request", 0)
				return nil
			})
			got, err := f.LogRead.Records(ctx, logread.RecordsRequest{Topic: "t", Segment: f.firstSegment("t"), Limit: 1})
			if !queue.Is(err, queue.KindUnavailable) {
				f.T.Errorf("got %+v and %v, want Unavailable", got, err)
			}
		})
	})
}

// lostAppendStore loses the response to the first append, after it has called meanwhile.
type lostAppendStore struct {
	meta.Store
	meanwhile func()
}

func (s *lostAppendStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	result, err := s.Store.Apply(ctx, op)
	if _, isAppend := op.(record.Append); !isAppend || s.meanwhile == nil {
		return result, err
	}
	s.meanwhile()
	s.meanwhile = nil
	return meta.Result{}, &queue.Error{Op: "append", Kind: queue.KindOutcomeUnknown}
}

func TestRetryAcrossAPurgeAppendsNothing(t *testing.T) {
	for name, tc := range map[string]struct {
		idempotency produce.Idempotency
		crash       bool
	}{
		"lost response":     {},
		"idempotency key":   {produce.Idempotency{IdempotencyKey: "key", BodyHash: "hash"}, true},
		"producer sequence": {produce.Idempotency{ProducerID: "p", Sequence: 1}, true},
	} {
		t.Run(name, func(t *testing.T) {
			inFolder(t, topics.Config{}, func(f *folder) {
				f.free = nearlyFullDisk
				plan := fault.NewPlan(fault.Options{})
				store := &lostAppendStore{Store: f.Records, meanwhile: func() {
					f.purge("t")
					f.Must(f.Compact.Reclaim(f.T.Context()))
					if tc.crash {
						plan.Crash()
						f.reclaim()
						f.wantStored("before the retry", 0)
					}
				}}
				req := produce.Request{Topic: "t", Messages: large(2), Idempotency: tc.idempotency}
				_, err := f.NewProcess(testsys.WithMeta(store), testsys.WithFaults(plan)).TrySend(req)
				if tc.crash {
					_, err = f.TrySend(req)
				}
				f.Must(err)
				if got := f.read("t"); len(got) > 0 || store.meanwhile != nil {
					f.T.Errorf("the retry has appended %d messages again", len(got))
				}
			})
		})
	}
}

func TestCompactorLeavesTheReserveAlone(t *testing.T) {
	for name, tc := range map[string]struct {
		config topics.Config
		prefix string
	}{
		"merge":             {prefix: blob.PrefixSegments},
		"export":            {topics.Config{Files: record.FilesParquet}, blob.PrefixFiles},
		"compaction by key": {topics.Config{Compaction: record.LatestPerKey}, blob.PrefixSegments},
	} {
		t.Run(name, func(t *testing.T) {
			inFolder(t, tc.config, func(f *folder) {
				f.sendPage()
				f.free = fullDisk
				time.Sleep(2 * day)
				if _, err := f.Compact.Run(f.T.Context()); (name != "merge") != queue.Is(err, queue.KindFull) {
					f.T.Errorf("the run returned %v", err)
				}
				f.wantStored("on a full disk", 3)
				f.free = emptyDisk
				f.runFor(12 * time.Minute)
				if keys := f.ObjectKeys(); !slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, tc.prefix) }) {
					f.T.Errorf("the work was not resumed: the objects are %q", keys)
				}
			})
		})
	}
}

// fullObjects is an object store without room.
type fullObjects struct{ blob.Store }

func (fullObjects) Put(context.Context, string, io.Reader, blob.Expected) (blob.Info, error) {
	return blob.Info{}, &queue.Error{Op: "put", Kind: queue.KindFull}
}

func TestRetentionRunsAfterAFailedMerge(t *testing.T) {
	const consumed = 4 * time.Hour // long enough for the topic to be merged
	inFolder(t, withRetention(topics.Retention{Consumed: consumed}), func(f *folder) {
		f.Subscribe("t", "sub", topics.SubscriptionConfig{})
		f.sendPage()
		time.Sleep(consumed)
		f.Ack("t", "sub", testsys.Receipts(f.Claim("t", "sub", 3))...)
		for _, item := range f.QueryAll(record.WorkPK(0)) { // so that only the merge's work record can start a pass
			if work, ok := item.Record.(*record.RetentionWork); ok {
				f.Must(f.Records.Apply(f.T.Context(), meta.Delete{Key: work.Key(), Kind: work.Kind()}))
			}
		}
		f.Restart(func(d *system.Deps) { d.Blob = fullObjects{d.Blob} })
		if _, err := f.Compact.Run(f.T.Context()); !queue.Is(err, queue.KindFull) {
			f.T.Errorf("the run returned %v, want the merge's error", err)
		}
		if n := f.Status("t").Messages; n != 0 {
			f.T.Errorf("retention has left %d messages", n)
		}
	})
}

func TestPassAfterAPurgeReportsEachFailedStoreCall(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		inFolder(t, topics.Config{}, func(f *folder) {
			f.sendRolled("t", 1, 10)
			f.Send("t", sized(1, 10)...)
			f.purge("t")
			f.Send("t", sized(1, 7)...)
			_, err := f.NewProcess(testsys.WithFaults(plan)).Compact.Run(f.T.Context())
			f.wantReported(plan, err)
			f.runFor(6 * time.Minute)
			f.wantCounts("t", "1 kept (7 B), 2 truncated (20 B), 0 unread")
			f.wantRefs(1)
		})
	}, fault.FailBefore)
}
