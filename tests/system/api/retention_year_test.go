package api

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// packBytes is the size of a pack file. The folder may hold one more pack file than its data needs.
const packBytes = 4 << 20

// retentionFixture is a system on one kind of stores, with a clock that only the test moves.
type retentionFixture struct {
	*testsys.System
	meta meta.Store
	blob blob.Store
	// sweep removes expired records, for stores that do not do so by themselves.
	sweep func()
	// dir is the data folder of the embedded stores; empty for other kinds.
	dir string
}

func newRetentionFixture(t *testing.T, kind string) *retentionFixture {
	t.Helper()
	stores := teststore.New(t, teststore.Options{Start: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)})
	fx := &retentionFixture{blob: stores.Objects, sweep: func() {}}
	switch kind {
	case "memory", "memory without TTL":
		fx.meta, fx.sweep = stores.Records, func() { stores.Records.Sweep(stores.Millis()) }
	case "table":
		fx.meta = dynamotest.Open(t)
	case "folder":
		dir := t.TempDir()
		fx.dir = dir
		files, err := fileblob.Open(filepath.Join(dir, "objects"), stores.Now, fileblob.Options{PackBytes: packBytes})
		stores.Must(err)
		records, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{Clock: stores.Now, SweepEvery: time.Second})
		stores.Must(err)
		t.Cleanup(func() { _, _ = records.Close(), files.Close() })
		fx.meta, fx.blob = records, files
	}
	profile := testsys.Profile(t)
	profile.PayloadTTL = kind == "memory" || kind == "table"
	fx.System = testsys.New(stores, system.Deps{Meta: fx.meta, Blob: fx.blob, Profile: profile, After: testsys.SkipWaits(stores)})
	return fx
}

// storedBytes returns the size of all records and objects, except for expired records, which the store removes by
// itself.
func (fx *retentionFixture) storedBytes() (bytes int64) {
	fx.T.Helper()
	ctx := fx.T.Context()
	scanner, _ := fx.meta.(meta.Scanner)
	var after meta.Key
	for more := true; more; {
		var found []meta.Scanned
		var err error
		found, more, err = scanner.Scan(ctx, after, 1000)
		fx.Must(err)
		for i := range found {
			after = found[i].Key
			if e, ok := found[i].Item.Record.(meta.Expiring); ok && e.ExpiresAt() != 0 && e.ExpiresAt() <= fx.Millis() {
				continue
			}
			bytes += int64(found[i].Item.Size)
		}
	}
	for from, more := "", true; more; {
		page, err := fx.blob.List(ctx, "", from, 1000)
		fx.Must(err)
		for _, o := range page.Objects {
			from = o.Key
			bytes += o.Size
		}
		more = page.More
	}
	return bytes
}

// diskBytes returns the size of the files in the data folder.
func (fx *retentionFixture) diskBytes() (bytes int64) {
	if fx.dir == "" {
		return 0
	}
	fx.Must(filepath.WalkDir(fx.dir, func(_ string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			info, ierr := e.Info()
			if err = ierr; err == nil {
				bytes += info.Size()
			}
		}
		return err
	}))
	return bytes
}

// failOnFinding is an fsck.Sink that fails the test on any finding.
type failOnFinding struct{ t teststore.TB }

func (f failOnFinding) Found(finding *fsck.Finding) error {
	f.t.Errorf("fsck found %+v", finding)
	return nil
}
func (failOnFinding) Progress(*fsck.Summary) error { return nil }

// wantConsistent runs fsck, including the check of the data.
func (fx *retentionFixture) wantConsistent() {
	fx.T.Helper()
	records, _ := fx.meta.(meta.Scanner)
	fx.Must(fx.Check(fx.T.Context(), records, nil, fsck.Options{Data: true}, failOnFinding{fx.T}))
}

// retentionScenario is what happens to a topic besides its commits.
type retentionScenario struct {
	name string
	// begin runs once at the start, and each after every hour. Either may be nil.
	begin, each func(fx *retentionFixture, hour int)
}

const eventsTopic = "events"

func subscribeToEvents(fx *retentionFixture, name string) {
	fx.Subscribe(eventsTopic, name, topics.SubscriptionConfig{MaxInFlight: 100_000})
}

// consumeEvents claims all messages of a subscription, releases the fraction failing with a delay, and acks the rest.
func consumeEvents(fx *retentionFixture, name string, failing float64) {
	rng := seed.Rand(fx.T)
	for {
		got := fx.Claim(eventsTopic, name, 100)
		if len(got.Deliveries) == 0 {
			return
		}
		var good, bad []queue.Receipt
		for _, d := range got.Deliveries {
			for off := d.Offset; off < d.Offset+queue.Offset(d.Count); off++ {
				receipt := queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1}
				if rng.Float64() < failing {
					bad = append(bad, receipt)
				} else {
					good = append(good, receipt)
				}
			}
		}
		if len(good) > 0 {
			fx.Must(fx.Consume.Ack(fx.T.Context(), eventsTopic, name, good))
		}
		if len(bad) > 0 {
			fx.Must(fx.Consume.Release(fx.T.Context(), eventsTopic, name, bad, consume.ReleaseOptions{Delay: 12 * time.Hour, HasDelay: true}))
		}
	}
}

// reshapeEvents splits the topic's only segment or merges its two, and runs the leader. It does so every third hour.
func reshapeEvents(fx *retentionFixture, hour int) {
	if hour%3 != 0 {
		return
	}
	m := fx.Topic(eventsTopic)
	if len(m.Open) == 1 {
		fx.Must(fx.Scale.Split(fx.T.Context(), scale.SplitRequest{Topic: eventsTopic, Segment: m.Open[0].ID}))
	} else {
		fx.Must(fx.Scale.Merge(fx.T.Context(), scale.MergeRequest{Topic: eventsTopic, Segments: []queue.SegmentID{m.Open[0].ID, m.Open[1].ID}}))
	}
	fx.Must(fx.Scale.Run(fx.T.Context()))
}

func retentionScenarios() []retentionScenario {
	return []retentionScenario{
		{name: "nobody reads it"},
		{"a subscription that nobody reads", func(fx *retentionFixture, _ int) { subscribeToEvents(fx, "idle") }, nil},
		{"a split or merge every three hours, and an idle subscription", func(fx *retentionFixture, _ int) { subscribeToEvents(fx, "idle") }, reshapeEvents},
		{"5% fail", func(fx *retentionFixture, _ int) { subscribeToEvents(fx, "flaky") }, func(fx *retentionFixture, _ int) { consumeEvents(fx, "flaky", 0.05) }},
	}
}

// simulate commits 1,000 bytes every minute for span, and runs the compactor every ten minutes. It calls measure each
// time another retention period has passed.
func (fx *retentionFixture) simulate(ctx context.Context, sc retentionScenario, age, span time.Duration, measure func(periods int)) {
	fx.CreateTopic(eventsTopic, topics.Config{Retention: topics.Retention{Age: age}})
	if sc.begin != nil {
		sc.begin(fx, 0)
	}
	body := make([]byte, 1000)
	rng := seed.Source(fx.T)
	for minute := 1; minute <= int(span/time.Minute); minute++ {
		fx.Advance(time.Minute)
		_, _ = rng.Read(body)
		fx.Send(eventsTopic, produce.Message{Key: fmt.Appendf(nil, "k%d", minute%100), Body: body})
		if minute%10 == 0 {
			fx.Must(fx.Compact.Run(ctx))
		}
		if minute%60 == 0 && sc.each != nil {
			sc.each(fx, minute/60)
		}
		if minute%360 == 0 {
			fx.Must(fx.Compact.Sweep(ctx))
			fx.sweep()
		}
		if minute%int(age/time.Minute) == 0 {
			measure(minute / int(age/time.Minute))
		}
	}
}

// A topic stores only about one retention period of data, however long it lives and whatever its subscriptions do.
func TestYear_Slow(t *testing.T) {
	const day = 24 * time.Hour
	kinds := map[string][2]time.Duration{"memory": {day, 5 * day}, "memory without TTL": {day, 3 * day}}
	if os.Getenv("SPILLWAY_YEAR") != "" {
		kinds = map[string][2]time.Duration{"memory": {7 * day, 365 * day}, "folder": {7 * day, 365 * day}, "table": {day, 5 * day}}
	}
	for kind, times := range kinds {
		all := retentionScenarios()
		if kind == "memory without TTL" { // like the embedded store: the compactor deletes every payload record
			all = all[:1]
		}
		for _, sc := range all {
			t.Run(kind+", "+sc.name, func(t *testing.T) {
				t.Parallel()
				age, span := times[0], times[1]
				fx := newRetentionFixture(t, kind)
				var afterOnePeriod, peak, disk int64
				fx.simulate(t.Context(), sc, age, span, func(periods int) {
					switch have := fx.storedBytes(); {
					case periods == 1:
						afterOnePeriod = have
					case periods > 2:
						peak, disk = max(peak, have), max(disk, fx.diskBytes())
					}
				})
				t.Logf("%s of data take %.2f MB; the peak over %s is %.2f MB (%+.1f%%), on disk %.2f MB",
					age, float64(afterOnePeriod)/1e6, span, float64(peak)/1e6, 100*float64(peak-afterOnePeriod)/float64(afterOnePeriod),
					float64(disk)/1e6)
				st, err := fx.Topics.Status(t.Context(), eventsTopic)
				if err != nil || len(st.Segments)+st.Archived > 300 {
					t.Errorf("got %d segments and %d archived ones, %v; want at most 300", len(st.Segments), st.Archived, err)
				}
				fx.wantConsistent()
				t.Logf("%d segments, %d archived", len(st.Segments), st.Archived)
				if peak > afterOnePeriod*11/10 || peak < afterOnePeriod*9/10 {
					t.Errorf("the stores hold %d bytes, want %d ± 10%%", peak, afterOnePeriod)
				}
			})
		}
	}
}
