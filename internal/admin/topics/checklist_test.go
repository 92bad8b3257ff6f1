package topics

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestCheckSettingsSkipsTopicsThatNeedNoLimit(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.create(t, "bare", Config{})
	f.create(t, "by-age", Config{Retention: Retention{Age: time.Hour}})
	f.create(t, "by-size", Config{Retention: Retention{Bytes: 1 << 30}})
	f.Must(f.Link(ctx, "link", "bare"))
	f.Records.Damage(record.TopicKey(f.create(t, "damaged", Config{}).ID()))
	sealed, deleting := *f.create(t, "sealed", Config{}).Topic, *f.create(t, "deleting", Config{}).Topic
	sealed.State, deleting.State = record.TopicSealed, record.TopicDeleting
	f.PutRecord(&sealed)
	f.PutRecord(&deleting)

	got, err := f.CheckSettings(ctx, "")
	want := wire.TopicCheck{
		Checked: 5, Unreadable: 1,
		NoRetention:    wire.MissingSetting{Count: 1, Examples: []string{"bare"}},
		NoBacklogLimit: wire.MissingSetting{Count: 2, Examples: []string{"bare", "by-age"}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestCheckSettingsReadsAllPagesUntilItTimesOut(t *testing.T) {
	f := newFixture(t)
	const n = 2*checkPageSize + 1
	for i := range n {
		f.create(t, fmt.Sprint("t", i), Config{})
	}
	got, err := f.CheckSettings(t.Context(), "")
	if err != nil || got.TimedOut || got.NoRetention.Count != n || len(got.NoRetention.Examples) != maxExamples {
		t.Errorf("got %+v, %v; want %d topics without retention, and %d examples", got, err, n, maxExamples)
	}

	slow := newService(Deps{Meta: f.Meta, IDs: f.IDs, Clock: func() time.Time {
		f.Advance(checkTimeout / 10)
		return f.Now()
	}})
	got, err = slow.CheckSettings(t.Context(), "")
	if err != nil || !got.TimedOut || got.Checked != checkPageSize {
		t.Errorf("got %+v, %v; want a timeout after one page", got, err)
	}
}
