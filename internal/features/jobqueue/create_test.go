package jobqueue_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const day = 24 * time.Hour

// queues is a deployment for tests of job queues.
type queues struct {
	*testsys.System
	t *testing.T
}

func newQueues(t *testing.T, deps system.Deps) *queues {
	stores := teststore.New(t, teststore.Options{})
	deps.After = testsys.SkipWaits(stores)
	return &queues{testsys.New(stores, deps), t}
}

func decode[T any](f *queues, text string) (v T) {
	f.t.Helper()
	f.Must(json.Unmarshal([]byte(text), &v))
	return v
}

func (f *queues) tryCreate(ctx context.Context, p *testsys.Process, name, config string) (created bool, _ error) {
	_, created, err := p.JobQueues.Create(ctx, name, jobqueue.Request{JobQueueConfig: decode[wire.JobQueueConfig](f, config)})
	return created, err
}

func (f *queues) create(name, config string) (created bool) {
	f.t.Helper()
	created, err := f.tryCreate(f.t.Context(), f.Process, name, config)
	f.Must(err)
	return created
}

func (f *queues) open(name, config string) (jobqueue.Queue, error) {
	return f.JobQueues.Open(f.t.Context(), name, decode[wire.JobQueueConfig](f, config))
}

// wantRefusal checks that a creation fails without a change.
func (f *queues) wantRefusal(ctx context.Context, name, config string, code queue.Code, text string) {
	f.t.Helper()
	before := f.Records.All()
	_, err := f.tryCreate(ctx, f.Process, name, config)
	if queue.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		f.t.Errorf("%s %s: got %v, want %s with %q", name, config, err, code, text)
	}
	after := f.Records.All()
	for i := range max(len(before), len(after)) {
		if len(before) != len(after) || before[i].Version != after[i].Version {
			f.t.Fatalf("%s %s: the refused request has changed the store", name, config)
		}
	}
}

func (f *queues) wantTopics(want ...string) {
	f.t.Helper()
	page, _, err := f.Topics.List(f.t.Context(), "", "", queue.MaxPageSize)
	f.Must(err)
	var got []string
	for _, n := range page {
		got = append(got, n.Name)
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("got the topics %q, want %q", got, want)
	}
}

func (f *queues) wantWhole() {
	f.t.Helper()
	f.Restart()
	f.wantTopics("videos", "videos.dead", "videos.done", "videos.results")
	q, err := f.open("videos", `{}`)
	f.Must(err)
	for _, c := range jobqueue.Companions() {
		if m := f.Topic("videos" + c.Suffix); q.Workers.Reference(c.Role).ID != m.ID() || !q.Mark.Owns(m.Topic.JobQueueMark()) {
			f.t.Errorf("the subscription is not bound to its own %s", m.Name)
		}
	}
}

func (f *queues) update(patch string) error {
	_, err := f.Topics.UpdateSubscription(f.t.Context(), "videos", workers, decode[wire.SubscriptionConfig](f, patch))
	return err
}

func TestJobQueueDefaults(t *testing.T) {
	f := newQueues(t, system.Deps{Retention: topics.Retention{Age: time.Hour}, MaxBacklogBytes: 1000})
	f.create("videos", `{"subscription":{"max_in_flight_per_key":2}}`)
	f.wantWhole()
	f.create("list", `{"backfill":{"jobs":25000,"checksum":"c"}}`)
	for name, want := range map[string]topics.Config{
		"videos":         {Retention: topics.Retention{Consumed: time.Hour}, MaxBacklogBytes: 1000, DedupWindow: day, MinSegments: 1},
		"videos.results": {Retention: topics.Retention{Consumed: 7 * day}, MinSegments: 1},
		"videos.dead":    {MinSegments: 1}, "videos.done": {MinSegments: 1},
		"list": {MinSegments: 3}, "list.results": {MinSegments: 1}, "list.dead": {MinSegments: 1}, "list.done": {MinSegments: 1},
	} {
		m := f.Topic(name)
		if got := m.Topic.Config; got.Retention != want.Retention || got.MaxBacklogBytes != want.MaxBacklogBytes ||
			got.DedupWindow != want.DedupWindow || len(m.Open) != want.MinSegments {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
	sub := f.Topic("videos").Subscriptions[workers]
	if !sub.JobQueue || !sub.Fair || sub.MaxDeliveries != 5 || len(sub.Backoff) != 4 || sub.ResultLookup != 7*day || sub.MaxLatency != day ||
		sub.MaxInFlightPerKey != 2 || !sub.CountsJobs() {
		t.Errorf("got the subscription %+v", sub)
	}
	if got := f.Topic("videos").Topic.Config.MaxDelay; got != queue.MaxMaxDelay {
		t.Errorf("got a max_delay of %v", got)
	}
	if findings := f.Fsck(); len(findings) > 0 {
		t.Errorf("got the findings %q", findings)
	}
}

func TestJobQueueIsCreatedWholeOrNotAtAll(t *testing.T) {
	for name, config := range map[string]string{"one transaction": `{}`, "many segments": `{"topic":{"scaling":{"min_segments":60}}}`} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := newQueues(t, system.Deps{})
				_, err := f.tryCreate(t.Context(), f.NewProcess(testsys.WithFaults(plan)), "videos", config)
				if _, openErr := f.open("videos", config); err == nil || openErr == nil {
					f.wantWhole()
				} else {
					f.wantTopics()
				}
				f.create("videos", config)
				f.wantWhole()
			})
		})
	}
}

func TestProcessesCreateOneJobQueue(t *testing.T) {
	f := newQueues(t, system.Deps{})
	// The other process wins before each read in turn.
	for reads := 1; reads <= 4; reads++ {
		name, seen := "race"+strings.Repeat("x", reads), 0
		store := interrupted{f.Meta, func() {
			seen++
			if seen == reads {
				f.create(name, `{}`)
			}
		}}
		if created, err := f.tryCreate(t.Context(), f.NewProcess(testsys.WithMeta(store)), name, `{}`); created || err != nil {
			t.Errorf("overtaken before read %d: got %t, %v; want the other's queue", reads, created, err)
		}
	}

	f = newQueues(t, system.Deps{})
	var creators atomic.Int32
	var wg sync.WaitGroup
	for range 8 {
		p := f.NewProcess()
		wg.Go(func() {
			if created, err := f.tryCreate(t.Context(), p, "videos", `{}`); err != nil {
				t.Error(err)
			} else if created {
				creators.Add(1)
			}
		})
	}
	wg.Wait()
	f.wantWhole()
	if creators.Load() != 1 {
		t.Errorf("%d processes have created the queue", creators.Load())
	}
}

// interrupted calls before ahead of each Get.
type interrupted struct {
	meta.Store
	before func()
}

func (s interrupted) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	s.before()
	return s.Store.Get(ctx, key)
}

func TestRefusedJobQueueLeavesNothingBehind(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	for config, text := range map[string]string{
		`{"subscription":{"max_deliveries":0}}`:                       "max_deliveries",
		`{"subscription":{"result_lookup":0}}`:                        "result_lookup",
		`{"subscription":{"result_topic":""}}`:                        "result_topic",
		`{"subscription":{"completion_topic":"missing"}}`:             "there is no topic",
		`{"subscription":{"filter":{"headers":{"a":"b"}}}}`:           "filter",
		`{"subscription":{"max_in_flight_per_key":-1}}`:               "max_in_flight_per_key",
		`{"topic":{"max_delay":-1}}`:                                  "max_delay",
		`{"topic":{"attributes":{"created-by":"me"}}}`:                "reserved",
		`{"backfill":{"jobs":0}}`:                                     "backfill.jobs",
		`{"backfill":{"jobs":1},"topic":{"dedup_window":60}}`:         "dedup_window",
		`{"backfill":{"jobs":1},"topic":{"retention":{"age":86400}}}`: "keeps everything",
		`{"backfill":{"jobs":1,"retry_of":"missing"}}`:                "there is no backfill",
	} {
		f.wantRefusal(ctx, "videos", config, queue.CodeInvalidArgument, text)
	}
	f.wantRefusal(ctx, strings.Repeat("v", queue.MaxNameBytes-1), `{}`, queue.CodeInvalidArgument, "to leave room for")

	f.CreateTopic("plain", topics.Config{})
	f.Subscribe("plain", workers, topics.SubscriptionConfig{})
	f.wantRefusal(ctx, "plain", `{}`, queue.CodeNotJobQueue, "is not a job queue")
	f.CreateTopic("taken.done", topics.Config{})
	f.wantRefusal(ctx, "taken", `{}`, queue.CodeTopicExists, "topic taken.done exists, but does not belong")
	f.Must(f.Topics.Link(ctx, "linked.results", "plain"))
	f.wantRefusal(ctx, "linked", `{}`, queue.CodeTopicExists, "linked.results")

	tenant := catalog.Caller{Scope: record.NewScope([]string{"videos"}), MaxTopics: 3}
	f.wantRefusal(catalog.WithCaller(ctx, tenant), "videos", `{}`, queue.CodeForbidden, "max_topics")
	tenant.Scope, tenant.MaxTopics = record.NewScope([]string{record.ExactPattern("videos")}), 0
	f.wantRefusal(catalog.WithCaller(ctx, tenant), "videos", `{}`, queue.CodeForbidden, `"videos.results"`)
}

func TestTenantsJobQueueHasBacklogLimits(t *testing.T) {
	f := newQueues(t, system.Deps{MaxBacklogBytes: 1000})
	f.Must(f.tryCreate(catalog.WithCaller(t.Context(), catalog.Caller{Scope: record.NewScope([]string{"videos"}), MaxTopics: 4}), f.Process, "videos", `{}`))
	for _, name := range []string{"videos", "videos.results", "videos.dead", "videos.done"} {
		if got := f.Topic(name).Topic.Config.MaxBacklogBytes; got != 1000 {
			t.Errorf("%s has the backlog limit %d, want the default", name, got)
		}
	}
}

func TestOpeningComparesOnlyNamedSettings(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	f.CreateTopic("failed", topics.Config{})
	const config = `{"topic":{"retention":{"age":600}},"subscription":{"ordering":"key","dead_letter_topic":"failed"}}`
	if !f.create("videos", config) || f.create("videos", config) || f.create("videos", `{}`) {
		t.Error("only the first request should have created the queue")
	}
	f.wantTopics("failed", "videos", "videos.done", "videos.results")
	f.Must(f.update(`{"max_deliveries":9}`))
	f.WantOps("opening", "get name 1, query topic 1", func() { f.Must(f.open("videos", config)) })
	for config, code := range map[string]queue.Code{
		`{"subscription":{"result_lookup":600}}`:               queue.CodeSubscriptionExists,
		`{"subscription":{"ordering":"none"}}`:                 queue.CodeSubscriptionExists,
		`{"subscription":{"dead_letter_topic":"videos.done"}}`: queue.CodeSubscriptionExists,
		`{"topic":{"dedup_window":0}}`:                         queue.CodeTopicExists,
		`{"topic":{"retention":{}}}`:                           queue.CodeTopicExists,
		`{"backfill":{"jobs":1}}`:                              queue.CodeNotJobQueue,
	} {
		teststore.WantCode(t, teststore.LastError(f.open("videos", config)), code)
		f.wantRefusal(ctx, "videos", config, code, "")
	}
	teststore.WantCode(t, teststore.LastError(f.open("missing", `{}`)), queue.CodeTopicNotFound)
	teststore.WantCode(t, teststore.LastError(f.open("videos.results", `{}`)), queue.CodeNotJobQueue)
}

func TestJobQueueUnderOtherNames(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	f.create("videos", `{}`)
	f.Must(f.Topics.Fork(ctx, "videos", "fork", topics.Start{Kind: topics.StartLatest}))
	f.wantRefusal(ctx, "fork", `{}`, queue.CodeNotJobQueue, "")
	if got := f.Topic("fork").Topic.Config.Attributes; len(got) > 0 {
		t.Errorf("the fork has the attributes %v", got)
	}

	f.Must(f.Topics.Rename(ctx, "videos", "clips", false))
	f.Must(f.Topics.Rename(ctx, "videos.dead", "failed", false))
	f.Must(f.Topics.Link(ctx, "live", "clips"))
	for _, name := range []string{"clips", "live"} {
		q, err := f.open(name, `{}`)
		f.Must(err)
		if got := q.Export(name, ""); f.create(name, `{}`) || got.ResultTopic != "videos.results" || got.DeadLetterTopic != "failed" {
			t.Errorf("%s: got %+v, want the existing queue", name, got)
		}
	}
	f.wantRefusal(ctx, "videos", `{}`, queue.CodeTopicExists, "videos.results exists, but does not belong")
}

func TestRefusalNamesTheTopicsThatADeletedQueueHasLeft(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	f.create("videos", `{}`)
	f.Must(f.Topics.Delete(ctx, "videos"))
	f.wantRefusal(ctx, "videos", `{}`, queue.CodeTopicExists,
		"delete or rename the topics that an earlier queue of this name has left: videos.results, videos.dead, videos.done")
	for _, name := range jobqueue.CompanionNames("videos") {
		f.Must(f.Topics.Delete(ctx, name))
	}
	f.create("videos", `{}`)
	f.wantWhole()
}

func TestCreationRepairsAJobQueue(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	f.create("videos", `{}`)
	f.Must(f.update(`{"result_lookup":3600}`))
	f.Must(f.Topics.Delete(ctx, "videos.results"))
	f.Must(f.open("videos", `{}`))
	if !f.create("videos", `{}`) || f.Topic("videos.results").Topic.Config.Retention.Consumed != time.Hour {
		t.Error("the result topic was not created again for the current lookup time")
	}

	f.Must(f.Topics.DeleteSubscription(ctx, "videos", workers))
	teststore.WantCode(t, teststore.LastError(f.open("videos", `{}`)), queue.CodeTopicNotFound)
	f.create("videos", `{}`)
	f.wantWhole()

	// Jobs that may have finished run again only on request.
	f.Send("videos", produce.Message{})
	f.Must(f.Topics.DeleteSubscription(ctx, "videos", workers))
	f.wantRefusal(ctx, "videos", `{}`, queue.CodeTopicExists, "unknown which jobs have finished")
	teststore.WantCode(t, teststore.LastError(f.Topics.CreateSubscription(ctx, "videos", workers, topics.SubscriptionConfig{}, topics.Start{})),
		queue.CodeInvalidArgument)
	f.Must(f.JobQueues.Create(ctx, "videos", jobqueue.Request{
		JobQueueConfig: decode[wire.JobQueueConfig](f, `{"subscription":{"start":"latest"}}`), Start: topics.Start{Kind: topics.StartLatest},
	}))
	f.wantWhole()
	if got := f.Claim("videos", workers, 10); len(got.Deliveries) > 0 || !f.Topic("videos").Subscriptions[workers].JobQueue {
		t.Errorf("got %d deliveries, want a job queue without any", len(got.Deliveries))
	}
}

func TestChangesThatWouldBreakAJobQueueAreRefused(t *testing.T) {
	f, ctx := newQueues(t, system.Deps{}), t.Context()
	f.create("videos", `{}`)
	f.CreateTopic("other", topics.Config{})
	for _, patch := range []string{
		`{"result_lookup":0}`, `{"result_topic":"","result_lookup":0}`, `{"result_topic":"other"}`,
		`{"max_deliveries":0,"dead_letter_topic":""}`, `{"filter":{"headers":{"a":"b"}}}`,
	} {
		if err := f.update(patch); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "job queue") {
			t.Errorf("%s: got %v, want a refusal", patch, err)
		}
	}
	for name, patch := range map[string]string{"videos": `{"created-by":null}`, "videos.results": `{"job-queue-id":"other"}`} {
		_, err := f.Topics.Update(ctx, name, decode[wire.TopicPatch](f, `{"attributes":`+patch+`}`))
		teststore.WantCode(t, err, queue.CodeInvalidArgument)
	}
	f.Must(f.Topics.Update(ctx, "videos", decode[wire.TopicPatch](f, `{"attributes":{"team":"media"}}`)))
	f.Must(f.update(`{"result_topic":"videos.results","dead_letter_topic":"other","fair":false}`))
	if sub, err := f.Topics.Seek(ctx, "videos", workers, topics.Start{}); err != nil || !sub.JobQueue {
		t.Errorf("after a seek, got %+v and %v", sub, err)
	}
	f.Must(f.Topics.Delete(ctx, "videos.results"))
	f.Must(f.update(`{"result_topic":"other"}`))
}
