package retention_test

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// packBytes is the size of a pack file: the folder may hold one more than its data.
const packBytes = 4 << 20

// place is a pair of stores under a clock that only the test moves.
type place struct {
	*system.System
	t     *testing.T
	now   time.Time
	meta  meta.Store
	blob  blob.Store
	sweep func()
	// dir is the folder, if there is one.
	dir string
}

func (p *place) clock() time.Time { return p.now }

func newPlace(t *testing.T, kind string) *place {
	t.Helper()
	p := &place{t: t, now: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), sweep: func() {}}
	p.blob = memblob.New(t, p.clock, memblob.Options{})
	switch kind {
	case "memory", "memory without TTL":
		records := memmeta.New(t)
		p.meta, p.sweep = records, func() { records.Sweep(queue.MillisOf(p.now)) }
	case "table":
		p.meta = dynamotest.Open(t)
	case "folder":
		dir := t.TempDir()
		p.dir = dir
		files, err := fileblob.Open(filepath.Join(dir, "objects"), p.clock, fileblob.Options{PackBytes: packBytes})
		if err != nil {
			t.Fatal(err)
		}
		records, err := boltmeta.Open(filepath.Join(dir, "meta.db"), boltmeta.Options{Clock: p.clock, SweepEvery: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = records.Close(), files.Close() })
		p.meta, p.blob = records, files
	}
	p.System = system.New(system.Deps{Meta: p.meta, Blob: p.blob, Clock: p.clock, Compact: compact.Tuning{}, PayloadTTL: kind == "memory" || kind == "table"})
	return p
}

func (p *place) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

// holds is the size of all records and objects.
func (p *place) holds() (bytes int64) {
	p.t.Helper()
	ctx := p.t.Context()
	scanner, _ := p.meta.(meta.Scanner)
	var after meta.Key
	for more := true; more; {
		var found []meta.Scanned
		var err error
		found, more, err = scanner.Scan(ctx, after, 1000)
		p.must(err)
		for i := range found {
			after = found[i].Key
			if e, ok := found[i].Item.Record.(meta.Expiring); ok && e.ExpiresAt() != 0 && e.ExpiresAt() <= queue.MillisOf(p.now) {
				continue
			}
			bytes += int64(found[i].Item.Size)
		}
	}
	for from, more := "", true; more; {
		page, err := p.blob.List(ctx, "", from, 1000)
		p.must(err)
		for _, o := range page.Objects {
			from = o.Key
			bytes += o.Size
		}
		more = page.More
	}
	return bytes
}

// onDisk is the size of the folder's files.
func (p *place) onDisk() (bytes int64) {
	if p.dir == "" {
		return 0
	}
	p.must(filepath.WalkDir(p.dir, func(_ string, e fs.DirEntry, err error) error {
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

// found is told what is wrong with the stores in the end: nothing.
type found struct{ t *testing.T }

func (f found) Found(one *fsck.Finding) error { f.t.Errorf("found %+v", one); return nil }
func (found) Progress(*fsck.Summary) error    { return nil }

// life is what happens in a topic beside its commits.
type life struct {
	name string
	// each is called after each hour.
	begin, each func(p *place, hour int)
}

const topic = "events"

func subscribe(p *place, name string) {
	_, _, err := p.Topics.CreateSubscription(p.t.Context(), topic, name, topics.SubscriptionConfig{MaxInFlight: 100_000}, topics.Start{})
	p.must(err)
}

// work has a subscription take all that there is, of which a part fails.
func work(p *place, name string, failing float64) {
	rng := rand.New(rand.NewPCG(1, uint64(p.now.Unix())))
	for {
		got, err := p.Consume.Claim(p.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: name, MaxMessages: 100})
		p.must(err)
		if len(got.Deliveries) == 0 {
			return
		}
		var good, bad []queue.Receipt
		for _, d := range got.Deliveries {
			for off := d.Offset; off < d.Offset+queue.Offset(d.Count); off++ {
				one := queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1}
				if rng.Float64() < failing {
					bad = append(bad, one)
				} else {
					good = append(good, one)
				}
			}
		}
		if len(good) > 0 {
			_, err = p.Consume.Ack(p.t.Context(), topic, name, good)
			p.must(err)
		}
		if len(bad) > 0 {
			_, err = p.Consume.Release(p.t.Context(), topic, name, bad, consume.ReleaseOptions{Delay: 12 * time.Hour, HasDelay: true})
			p.must(err)
		}
	}
}

// reshape splits the topic's one segment, or merges the two that it has, and runs the leader.
func reshape(p *place, hour int) {
	if hour%3 != 0 {
		return
	}
	m, err := p.Topics.Reload(p.t.Context(), topic)
	p.must(err)
	if len(m.Open) == 1 {
		_, err = p.Scale.Split(p.t.Context(), scale.SplitRequest{Topic: topic, Segment: m.Open[0].ID})
	} else {
		_, err = p.Scale.Merge(p.t.Context(), scale.MergeRequest{Topic: topic, Segments: []queue.SegmentID{m.Open[0].ID, m.Open[1].ID}})
	}
	p.must(err)
	_, err = p.Scale.Run(p.t.Context())
	p.must(err)
}

func lives() []life {
	return []life{
		{name: "nobody reads it"},
		{"a subscription that nobody reads", func(p *place, _ int) { subscribe(p, "idle") }, nil},
		{"a split or merge every three hours, and an idle subscription", func(p *place, _ int) { subscribe(p, "idle") }, reshape},
		{"5% fail", func(p *place, _ int) { subscribe(p, "flaky") }, func(p *place, _ int) { work(p, "flaky", 0.05) }},
	}
}

// live has a commit a minute of n bytes for so long, with a compactor every ten minutes, and calls look once for each age.
func (p *place) live(ctx context.Context, of life, age, span time.Duration, look func(ages int)) {
	_, _, err := p.Topics.Create(ctx, topic, topics.Config{Retention: topics.Retention{Age: age}})
	p.must(err)
	if of.begin != nil {
		of.begin(p, 0)
	}
	body := make([]byte, 1000)
	rng := rand.NewChaCha8([32]byte{1})
	for minute := 1; minute <= int(span/time.Minute); minute++ {
		p.now = p.now.Add(time.Minute)
		_, _ = rng.Read(body)
		got, err := p.Produce.Produce(ctx, produce.Request{Topic: topic, Messages: []produce.Message{{Key: fmt.Appendf(nil, "k%d", minute%100), Body: body}}})
		p.must(err)
		p.must(got.Runs[0].Err)
		if minute%10 == 0 {
			_, err := p.Compact.Run(ctx)
			p.must(err)
		}
		if minute%60 == 0 && of.each != nil {
			of.each(p, minute/60)
		}
		if minute%360 == 0 {
			_, err := p.Compact.Sweep(ctx)
			p.must(err)
			p.sweep()
		}
		if minute%int(age/time.Minute) == 0 {
			look(minute / int(age/time.Minute))
		}
	}
}

// TestYear: a topic that keeps its messages for some time holds the data of that time, however long it lives, and whatever its
// subscriptions do.
func TestYear(t *testing.T) {
	const day = 24 * time.Hour
	places := map[string][2]time.Duration{"memory": {day, 5 * day}, "memory without TTL": {day, 3 * day}}
	if os.Getenv("SPILLWAY_YEAR") != "" {
		places = map[string][2]time.Duration{"memory": {7 * day, 365 * day}, "folder": {7 * day, 365 * day}, "table": {day, 5 * day}}
	}
	for kind, times := range places {
		all := lives()
		if kind == "memory without TTL" { // as the embedded store: the compactor deletes every payload record
			all = all[:1]
		}
		for _, of := range all {
			t.Run(kind+", "+of.name, func(t *testing.T) {
				t.Parallel()
				age, span := times[0], times[1]
				p := newPlace(t, kind)
				var once, most, disk int64
				p.live(t.Context(), of, age, span, func(ages int) {
					switch have := p.holds(); {
					case ages == 1:
						once = have
					case ages > 2:
						most, disk = max(most, have), max(disk, p.onDisk())
					}
				})
				t.Logf("%s of data hold %.2f MB; after %s it is %.2f MB at most (%+.1f%%), on disk %.2f MB",
					age, float64(once)/1e6, span, float64(most)/1e6, 100*float64(most-once)/float64(once), float64(disk)/1e6)
				st, err := p.Topics.Status(t.Context(), topic)
				if err != nil || len(st.Segments)+st.Archived > 300 {
					t.Errorf("%d segments and %d archived ones are left, %v", len(st.Segments), st.Archived, err)
				}
				records, _ := p.meta.(meta.Scanner)
				_, err = p.Check(t.Context(), records, nil, fsck.Options{Data: true}, found{t})
				p.must(err)
				t.Logf("%d segments, %d archived", len(st.Segments), st.Archived)
				if most > once*11/10 || most < once*9/10 {
					t.Errorf("it holds %d bytes, want %d ± 10%%", most, once)
				}
			})
		}
	}
}
