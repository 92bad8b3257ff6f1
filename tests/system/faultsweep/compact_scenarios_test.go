package faultsweep

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// afterCompactAge is a pause after which pages may be merged, and refs may be dropped.
const afterCompactAge = queue.CompactAge + 5*time.Minute

func compactScenarios() []scenario {
	return []scenario{mergeAndTruncate(), retentionByAge(), retentionOfSharedBodies(), truncationOfManyPages(), mergeOfManyRefs(), compactionByKey(), truncationOfManyTopics()}
}

// sendPage sends enough requests for a page. Every eighth has an object, and the others a payload record.
func (r *run) sendPage(topic string) {
	for i := range queue.RollRefs {
		size := 100
		if i%8 == 0 {
			size = objectBytes
		}
		r.send(topic, produce.Idempotency{}, r.newMessage(topic, fmt.Sprint("key", i%3), size, 0))
	}
}

// requestMerges writes the work records that only some rolls write.
func (r *run) requestMerges(topic string) {
	m := r.sys.Topic(topic)
	for _, seg := range m.Open {
		r.PutRecord(&record.Work{Due: r.Millis(), Segment: seg.ID, Topic: m.ID()})
	}
}

func intents(g *record.Garbage) bool { return g.PageMove() != nil }

// mergeAndTruncate drops merged objects so soon that one run collects them together with the intent records whose lists they hold.
func mergeAndTruncate() scenario {
	names := []string{"first", "second"}
	return scenario{
		name: "merge and truncate", tuning: compact.Tuning{TargetBytes: 3 * objectBytes},
		prepare: func(r *run) {
			for _, topic := range names {
				r.createTopic(topic, topics.Config{})
				r.subscribe(topic, topic, topics.SubscriptionConfig{Ordering: record.OrderingKey})
				r.sendPage(topic)
			}
			time.Sleep(afterCompactAge)
			for _, topic := range names {
				r.requestMerges(topic)
			}
		},
		act: func(r *run) {
			r.compact(0)
			r.withoutFaults(func() { r.work(0) })
			for _, topic := range names {
				r.truncate(topic, topics.Start{Kind: topics.StartLatest})
			}
			r.compact(afterCompactAge)
			r.compact(afterGrace)
		},
		shows: []evidence{splits("intent records", len(names), puts(intents)), writes("a merged page", named("put page")), writes("a deleted payload record", named("delete payload"))},
	}
}

// retentionByAge drops more payload records than one transaction deletes.
func retentionByAge() scenario {
	const age = time.Hour
	return scenario{
		name: "retention by age", tuning: compact.Tuning{MinListed: 8},
		prepare: func(r *run) {
			orderedTopic(topics.Config{Retention: record.Retention{Age: age}})(r)
			for range 4 {
				r.sendPage(orders)
			}
			r.work(0)
		},
		act: func(r *run) {
			r.compact(age + afterCompactAge)
			r.compact(afterGrace)
		},
		shows: []evidence{
			writes("a deleted page", named("delete page")),
			splits("payload records", meta.MaxTransactOps, named("delete payload")).on(offDynamoDB),
			writes("a list of runs in an object", puts(intents)).on(onDynamoDB),
		},
	}
}

// retentionOfSharedBodies drops consumed messages whose bytes other segments, a delayed entry and dead letters share, and uploads.
func retentionOfSharedBodies() scenario {
	return scenario{
		name: "retention of shared bodies",
		prepare: func(r *run) {
			r.createTopic(deadLetters, topics.Config{})
			r.createTopic(orders, topics.Config{MinSegments: 2, Delays: record.DelaysAllowed, Retention: record.Retention{Consumed: time.Minute}})
			r.subscribe(orders, "source", topics.SubscriptionConfig{MaxDeliveries: 2, DeadLetterTopic: deadLetters})
			r.send(orders, r.withKey(), append(r.newMessages(orders, 8, 8), r.newMessage(orders, "key", objectBytes, sendDelay))...)
			r.send(orders, r.withKey(), r.newMessages(orders, 8, 8)...)
			r.sendByReference(orders, r.withKey(), r.newMessages(orders, 2, 2))
			for range 2 {
				r.claim(r.subs[0], queue.MaxClaimMessages)
			}
			r.release(consume.ReleaseOptions{DeadLetter: true}, everyOther(r.held)...)
			r.ack(slices.Clone(r.held)...)
			r.work(sendDelay)
			r.subscribe(deadLetters, "audit", topics.SubscriptionConfig{})
		},
		act: func(r *run) {
			r.compact(3 * time.Hour) // where requests are paid, a small topic keeps consumed messages longer
			r.job("repacking", func(ctx context.Context, p *testsys.Process) error { return p.Compact.Repack(ctx) })
			r.compact(afterGrace)
			r.withoutFaults(func() { r.work(0) }) // the dead letters must still be readable
			r.truncate(deadLetters, topics.Start{Kind: topics.StartLatest})
			r.compact(afterCompactAge)
			r.compact(afterGrace)
		},
		shows: []evidence{writes("a release of a shared object", puts(always[*record.ObjectRelease])), writes("a dropped reference", named("delete hold"))},
	}
}

// truncationOfManyPages drops more pages than one transaction deletes, with more runs than one garbage record lists.
func truncationOfManyPages() scenario {
	const pagesPerTransaction, runsPerRecord = 64, 1500
	return scenario{
		name: "truncation of many pages",
		prepare: func(r *run) {
			r.createTopic(orders, topics.Config{})
			for range pagesPerTransaction + 2 {
				for range queue.RollRefs {
					r.sys.Send(orders, produce.Message{Body: []byte("x")})
				}
			}
		},
		act: func(r *run) {
			r.truncate(orders, topics.Start{Kind: topics.StartLatest})
			r.compact(afterCompactAge)
		},
		shows: []evidence{
			splits("pages", pagesPerTransaction, named("delete page")),
			splits("runs", runsPerRecord, listedRuns).on(offDynamoDB),
			splits("intent records", 1, puts(intents)).on(onDynamoDB),
		},
	}
}

func listedRuns(op meta.Op) int {
	put, _ := op.(meta.Put)
	if g, ok := put.Record.(*record.Garbage); ok {
		return len(g.Runs)
	}
	return 0
}

// mergeOfManyRefs merges more refs into one object than one page holds.
func mergeOfManyRefs() scenario {
	const refsPerPage = 256
	pagedRefs := func(op meta.Op) int {
		put, _ := op.(meta.Put)
		if page, ok := put.Record.(*record.RefPage); ok {
			return len(page.Refs)
		}
		return 0
	}
	return scenario{
		name: "merge of many refs", tuning: compact.Tuning{MaxRefs: refsPerPage + queue.RollRefs},
		prepare: func(r *run) {
			orderedTopic(topics.Config{})(r)
			for range refsPerPage + 2*queue.RollRefs {
				r.send(orders, produce.Idempotency{}, r.newMessages(orders, 1, 1)...)
			}
			time.Sleep(afterCompactAge)
			r.requestMerges(orders)
		},
		act: func(r *run) {
			r.compact(0)
			r.endFaults()
			r.compact(afterGrace) // the messages must be readable after this has deleted what the merge has replaced
		},
		shows: []evidence{splits("refs in pages", refsPerPage, pagedRefs)},
	}
}

// compactionByKey rewrites a page of which only the newest message of each key is needed.
func compactionByKey() scenario {
	return scenario{
		name: "compaction by key",
		prepare: func(r *run) {
			orderedTopic(topics.Config{Compaction: record.LatestPerKey})(r)
			r.send(orders, produce.Idempotency{}, r.newMessages(orders, 8, 8)...) // a batch of which some messages stay
			r.sendPage(orders)
			r.work(0)
			time.Sleep(afterCompactAge)
			r.requestMerges(orders)
		},
		act: func(r *run) {
			r.compact(0)
			r.compact(afterGrace)
			r.endFaults()
			r.compact(afterGrace)
			newest, replayed := make(map[string]int), make(map[string]int)
			for number, m := range r.messages {
				newest[m.key] = number
			}
			r.sys.Subscribe(orders, "replay", topics.SubscriptionConfig{})
			for _, m := range consumetest.Messages(r.t, r.sys.Claim(orders, "replay", queue.MaxClaimMessages).Deliveries) {
				number := r.numberOf(m)
				replayed[r.messages[number].key] = number
			}
			if !maps.Equal(replayed, newest) {
				r.t.Errorf("a replay ends with the messages %v, want %v", replayed, newest)
			}
		},
		shows: []evidence{writes("a rewritten page", named("put page")), writes("a finished pass", puts(always[*record.CleanerCheckpoint]))},
	}
}

// truncationOfManyTopics has more due work than the compactor's first query of its index returns.
func truncationOfManyTopics() scenario {
	const recordsPerQuery = 16
	return scenario{
		name: "truncation of many topics",
		prepare: func(r *run) {
			for i := range recordsPerQuery + 2 {
				topic := fmt.Sprint("topic", i)
				r.createTopic(topic, topics.Config{})
				r.send(topic, produce.Idempotency{}, r.newMessages(topic, 1, 1)...)
				r.truncate(topic, topics.Start{Kind: topics.StartLatest})
			}
		},
		act: func(r *run) {
			r.compact(afterCompactAge)
			r.compact(afterGrace)
		},
		shows: []evidence{splits("garbage records", recordsPerQuery, puts(always[*record.Garbage]))},
	}
}
