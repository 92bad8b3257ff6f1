package jobqueue_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	byOperator = "an operator or a declaration has changed it"
	notYet     = "is not applied again before"
)

func perKey(n int) string { return fmt.Sprintf(`{"subscription":{"max_in_flight_per_key":%d}}`, n) }

// tryStart does what an application with the right admin does at its start, and returns the difference that it is told.
func (f *queues) tryStart(ctx context.Context, p *testsys.Process, config string) (difference string, _ error) {
	request := decode[wire.JobQueueConfig](f, config)
	q, err := p.JobQueues.Open(ctx, "videos", request)
	if queue.Is(err, queue.KindNotFound) || err == nil && q.NeedsUpdate() {
		q, _, err = p.JobQueues.Create(ctx, "videos", jobqueue.Request{JobQueueConfig: request})
	}
	if err != nil {
		return "", err
	}
	return q.Difference("videos"), nil
}

// start starts an application. It must be told a difference that contains want, or none if that is empty.
func (f *queues) start(config, want string) {
	f.t.Helper()
	got, err := f.tryStart(f.t.Context(), f.Process, config)
	if err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
		f.t.Fatalf("%s: got the difference %q and %v, want %q", config, got, err, want)
	}
}

// restart is start for code that must only read the queue.
func (f *queues) restart(config, want string) {
	f.t.Helper()
	f.stored() // caches the companions
	f.WantOps("opening with "+config, "get name 1, query topic 1", func() { f.start(config, want) })
}

func (f *queues) stored() jobqueue.Queue {
	f.t.Helper()
	q, err := f.JobQueues.Read(f.t.Context(), "videos")
	f.Must(err)
	return q
}

func (f *queues) wantPerKey(want int) {
	f.t.Helper()
	if got := f.stored().Workers.MaxInFlightPerKey; got != want {
		f.t.Fatalf("the limit per key is %d, want %d", got, want)
	}
}

func TestRollingDeploymentAndRollbackOfASetting(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.start(perKey(2), "")
	if history := f.stored().Topic.SettingHistory(); history != nil {
		t.Errorf("a new queue has the history %v, so it does not stand for one that an earlier version has created", history)
	}
	f.restart(perKey(2), "")
	f.start(perKey(3), "")
	f.restart(perKey(3), "")
	f.restart(`{}`, "")
	f.start(perKey(4), "")
	f.Advance(day - time.Second)
	f.restart(perKey(2), "job queue videos keeps max_in_flight_per_key: 4, not 2 (that value was replaced")
	f.restart(perKey(3), notYet)
	f.wantPerKey(4)

	f.Advance(time.Second)
	f.start(perKey(3), "")
	f.restart(perKey(4), notYet)
	f.wantPerKey(3)
}

func TestOperatorsChangeSurvivesUnchangedCode(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.start(perKey(2), "")
	f.Must(f.update(`{"max_in_flight_per_key":5}`))
	f.Must(f.update(`{"max_in_flight_per_key":6}`))
	f.Advance(30 * day)
	f.restart(perKey(2), byOperator)
	f.start(`{"subscription":{"max_in_flight_per_key":2,"max_deliveries":9}}`, byOperator)
	if got := f.stored().Workers; got.MaxDeliveries != 9 || got.MaxInFlightPerKey != 6 {
		t.Errorf("a release that changes another setting has left %+v", got.SubscriptionConfig)
	}

	f.start(perKey(6), "") // the code catches up
	f.restart(perKey(6), "")
	f.restart(perKey(2), notYet)
	f.Must(f.update(`{"max_in_flight_per_key":7}`))
	f.Advance(2 * day)
	f.restart(perKey(6), byOperator)
	f.start(perKey(2), "")
	f.wantPerKey(2)
}

func TestOperatorRollsASettingBackAtOnce(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.start(perKey(2), "")
	f.start(perKey(3), "")
	f.Must(f.update(`{"max_in_flight_per_key":2}`))
	f.start(perKey(2), "")
	f.restart(perKey(2), "")
	f.Advance(2 * day)
	f.restart(perKey(3), byOperator)
	f.wantPerKey(2)

	// The release that was rolled back to is unchanged code too.
	f.Must(f.update(`{"max_in_flight_per_key":7}`))
	f.Advance(2 * day)
	f.restart(perKey(2), byOperator)
	f.wantPerKey(7)
}

func TestSettingCanRollForwardAfterARollback(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.start(perKey(2), "")
	f.start(perKey(3), "")
	f.Must(f.update(`{"max_in_flight_per_key":2}`))
	f.start(perKey(2), "")
	f.Advance(2 * day)
	f.start(perKey(2), "")
	f.restart(perKey(2), "")
	f.Advance(2 * day)
	f.start(perKey(3), "")
	f.wantPerKey(3)
}

func TestLimitsRatesAndRetriesFollowTheCode(t *testing.T) {
	for _, config := range []string{
		`{"subscription":{"visibility_timeout":90}}`, `{"subscription":{"max_deliveries":2}}`, `{"subscription":{"backoff":[]}}`,
		`{"subscription":{"backoff_jitter":0}}`, `{"subscription":{"max_in_flight":7}}`, `{"subscription":{"max_in_flight_per_key":0}}`,
		`{"subscription":{"rate_limit":{"deliveries":5}}}`, `{"subscription":{"rate_limit_per_key":{"deliveries":5,"period":60,"burst":2}}}`,
		`{"subscription":{"fair":false}}`, `{"subscription":{"max_latency":60}}`,
		`{"topic":{"max_backlog_bytes":5000}}`, `{"topic":{"max_message_bytes":5000}}`, `{"topic":{"max_delay":60}}`,
		`{"topic":{"scaling":{"min_segments":2,"max_segments":4,"target_messages_per_second":100,"target_bytes_per_second":1000000}}}`,
	} {
		t.Run(config, func(t *testing.T) {
			f := newQueues(t, system.Deps{})
			f.start(`{"subscription":{"max_in_flight_per_key":2,"backoff_jitter":0.5}}`, "")
			if q, err := f.open("videos", config); err != nil || !q.NeedsUpdate() || !strings.Contains(q.Difference("videos"), "needs the right admin") {
				t.Fatalf("opening got the difference %q and %v", q.Difference("videos"), err)
			}
			f.start(config, "")
			f.restart(config, "")
		})
	}
}

func TestRateWithoutABurstKeepsTheOperatorsBurst(t *testing.T) {
	const ten = `{"subscription":{"rate_limit":{"deliveries":10}}}`
	f := newQueues(t, system.Deps{})
	f.start(`{"subscription":{"rate_limit":{"deliveries":10,"burst":3}}}`, "")
	f.restart(ten, "")
	f.Must(f.update(`{"rate_limit":{"deliveries":20}}`))
	f.Advance(2 * day)
	f.restart(ten, byOperator)
	f.start(`{"subscription":{"rate_limit":{"deliveries":10,"burst":4}}}`, "")
}

func TestCodeCannotDropOrReorderJobs(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	f.start(`{"topic":{"dedup_window":60},"subscription":{"result_lookup":7200}}`, "")
	for _, config := range []string{
		`{"topic":{"retention":{"age":86400}}}`, `{"topic":{"retention":{"bytes":1000000000}}}`, `{"topic":{"default_ttl":60}}`,
		`{"topic":{"compaction":"latest_per_key","retention":{}}}`, `{"topic":{"partition_key":"$.id"}}`, `{"topic":{"default_delay":5}}`,
		`{"topic":{"dedup_window":120},"subscription":{"max_deliveries":2}}`, `{"topic":{"attributes":{"team":"media"}}}`,
	} {
		f.wantRefusal(ctx, "videos", config, queue.CodeTopicExists, "first change it with: spillway job-queue update videos")
	}
	f.wantRefusal(ctx, "videos", `{"topic":{"max_delay":60},"subscription":{"result_lookup":3600}}`, queue.CodeSubscriptionExists,
		"job queue videos has result_lookup: 7200, not 3600;")
	f.wantRefusal(ctx, "videos", `{"subscription":{"ordering":"key"}}`, queue.CodeSubscriptionExists, "not even spillway job-queue update")
	f.wantRefusal(ctx, "videos", `{"subscription":{"max_deliveries":0}}`, queue.CodeInvalidArgument, "so that every job ends")

	// After the operator's change, both releases start.
	f.Must(f.Topics.Update(ctx, "videos", wire.TopicPatch{DedupWindow: new(120.0)}))
	f.restart(`{"topic":{"dedup_window":60}}`, byOperator)
	f.start(`{"topic":{"dedup_window":120}}`, "")
	f.restart(`{"topic":{"dedup_window":60}}`, "(that value was replaced)")
	f.Advance(day)
	f.wantRefusal(ctx, "videos", `{"topic":{"dedup_window":60}}`, queue.CodeTopicExists, "dedup_window: 120, not 60")
}

func TestOldAndNewCodeStartTogether(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.start(perKey(2), "")
	var wg sync.WaitGroup
	for i := range 12 {
		p := f.NewProcess()
		wg.Go(func() {
			if _, err := f.tryCreate(t.Context(), p, "videos", perKey(2+i%2)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	f.wantPerKey(3)
	f.restart(perKey(2), notYet)
}

func TestOvertakenCodeKeepsTheOperatorsChange(t *testing.T) {
	for name, config := range map[string]string{"subscription": perKey(3), "topic": `{"topic":{"max_delay":3}}`} {
		for reads, overtaken := 1, true; overtaken; reads++ {
			f, seen := newQueues(t, system.Deps{}), 0
			f.start(perKey(2), "")
			overtaken = false
			store := interrupted{f.Meta, func() {
				seen++
				if seen == reads { // another process of the release is first, and then an operator
					overtaken = true
					f.start(config, "")
					f.Must(f.update(`{"max_in_flight_per_key":5}`))
					f.Must(f.Topics.Update(t.Context(), "videos", wire.TopicPatch{MaxDelay: new(5.0)}))
				}
			}}
			f.Must(f.tryCreate(t.Context(), f.NewProcess(testsys.WithMeta(store)), "videos", config))
			if q := f.stored(); overtaken && (q.Workers.MaxInFlightPerKey != 5 || q.Topic.Config.MaxDelay != 5*time.Second) {
				t.Errorf("%s, overtaken before read %d: the operator's change is undone", name, reads)
			}
		}
	}
}

func TestChangeOfSettingsFailsAtEachStep(t *testing.T) {
	const config = `{"topic":{"max_delay":%d},"subscription":{"max_in_flight_per_key":%[1]d,"rate_limit_per_key":{"deliveries":%[1]d}}}`
	old, next := fmt.Sprintf(config, 2), fmt.Sprintf(config, 3)
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newQueues(t, system.Deps{})
		f.start(old, "")
		_, err := f.tryStart(t.Context(), f.NewProcess(testsys.WithFaults(plan)), next)
		if q, openErr := f.open("videos", old); openErr != nil || q.NeedsUpdate() {
			t.Fatalf("old code would undo the change, or fails with %v", openErr)
		}
		if err != nil {
			f.start(next, "")
		}
		f.restart(next, "")
		f.restart(old, notYet)
	})
}

func TestRepeatedChangeOfARatePerKeyCompletesIt(t *testing.T) {
	const config = `{"subscription":{"rate_limit_per_key":{"deliveries":5}}}`
	f := newQueues(t, system.Deps{})
	f.start(`{"subscription":{"rate_limit_per_key":{"deliveries":1}}}`, "")
	f.start(config, "")
	queries := func() (n int) {
		f.Must(f.tryCreate(t.Context(), f.NewProcess(testsys.WithMeta(queried{f.Meta, &n})), "videos", config))
		return n
	}
	repeated := queries()
	f.Advance(time.Hour)
	if later := queries(); repeated <= later {
		t.Errorf("the repetition made %d queries and a later request %d, so it has not looked for waiting keys", repeated, later)
	}
}

// queried counts the queries of a store that one goroutine uses.
type queried struct {
	meta.Store
	n *int
}

func (s queried) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	*s.n++
	return s.Store.Query(ctx, q)
}

// fullDisk refuses transactions.
type fullDisk struct{ meta.Store }

func (fullDisk) Transact(context.Context, []meta.Op) ([]meta.Result, error) {
	return nil, &queue.Error{Kind: queue.KindFull}
}

func TestApplicationStartsAlthoughItsChangeCannotBeStored(t *testing.T) {
	f := newQueues(t, system.Deps{MaxBacklogBytes: 1000})
	f.start(perKey(2), "")
	got, err := f.tryStart(t.Context(), f.NewProcess(testsys.WithMeta(fullDisk{f.Meta})), perKey(3))
	if err != nil || !strings.Contains(got, "2, not 3 (the storage is full)") {
		t.Errorf("on a full disk, got %q and %v", got, err)
	}
	tenant := catalog.WithCaller(t.Context(), catalog.Caller{Scope: record.NewScope([]string{"videos"}), MaxTopics: 4})
	got, err = f.tryStart(tenant, f.Process, `{"topic":{"max_backlog_bytes":2000},"subscription":{"max_in_flight_per_key":3}}`)
	if err != nil || !strings.Contains(got, "max_backlog_bytes: 1000, not 2000 (a token with a limited number of topics") {
		t.Errorf("beyond a tenant's bound, got %q and %v", got, err)
	}
	f.wantPerKey(3)
}

func TestSettingHistoryIsStoredAsSpecifiedAndBounded(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.start(perKey(2), "")
	f.Must(f.update(`{"max_in_flight_per_key":5}`))
	var want []byte
	for _, replaced := range []queue.Millis{f.stored().Workers.Modified, 0} {
		for _, n := range []uint64{uint64(crc32.ChecksumIEEE([]byte("max_in_flight_per_key"))), uint64(crc32.ChecksumIEEE([]byte("2"))), 0, uint64(replaced)} {
			want = binary.AppendUvarint(want, n)
		}
	}
	if got := f.stored().Topic.Advisory.Get(8); !slices.Equal([]byte(got), want) {
		t.Errorf("got the entry %q, want %q", got, want)
	}

	for n := range 2 * record.MaxPastSettings {
		f.Must(f.update(fmt.Sprintf(`{"max_in_flight_per_key":%d}`, 10+n)))
	}
	if got := len(f.stored().Topic.SettingHistory()); got != record.MaxPastSettings {
		t.Errorf("the history has %d entries", got)
	}
	f.restart(perKey(2), byOperator)
}

func TestMaxLatencyOfZeroIsThatOfAJobQueue(t *testing.T) {
	f := newQueues(t, system.Deps{})
	wantDay := func(when string) {
		t.Helper()
		if got := f.Topic("videos").Subscriptions[workers].MaxLatency; got != day {
			t.Errorf("%s: got %v, want a day", when, got)
		}
	}
	for _, when := range []string{"created", "opened"} {
		f.create("videos", `{"subscription":{"max_latency":0}}`)
		wantDay(when)
	}
	f.Must(f.update(`{"max_latency":60}`))
	f.Must(f.update(`{"max_latency":0}`))
	wantDay("updated")
}
