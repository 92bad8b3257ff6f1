package compact_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
)

// A batch.Reader decompresses each block into the buffer of the previous one. Code that keeps a body without copying it
// therefore gets another message's body, but only if it reads across the end of a block.

// twoBlockKeys is the number of messages that fill two compressed blocks.
const twoBlockKeys = 10

// blockBody returns the body of the message with the given key.
func blockBody(key string) string {
	return strings.Repeat(key, (batch.DefaultBlockBytes/(twoBlockKeys/2)-100)/len(key))
}

// sendTwoBlocks sends requests that each become a compressed payload of two blocks. All messages have different keys.
func (f *fixture) sendTwoBlocks(topic string, requests int) {
	f.T.Helper()
	producer := f.NewProcess(func(d *system.Deps) { d.Profile = system.Lambda() })
	for request := range requests {
		var msgs []produce.Message
		for k := range twoBlockKeys {
			key := fmt.Sprintf("k%d/%d", request, k)
			msgs = append(msgs, produce.Message{Key: []byte(key), Body: []byte(blockBody(key))})
		}
		producer.Send(topic, msgs...)
	}
	if keys := f.ObjectKeys(); len(keys) > 0 {
		f.T.Fatalf("got the objects %q, want only compressed payloads", keys)
	}
}

// wantBlockBodies checks that there are n messages with different keys, and that each has the body of its key.
func (f *fixture) wantBlockBodies(got map[queue.MessageID]readMessage, n int) {
	f.T.Helper()
	keys := make(map[string]bool)
	for id, m := range got {
		keys[m.key] = true
		if m.body != blockBody(m.key) {
			f.T.Errorf("message %s with the key %s has the body %.10q", id, m.key, m.body)
		}
	}
	if len(got) != n || len(keys) != n {
		f.T.Errorf("got %d messages with %d keys, want %d", len(got), len(keys), n)
	}
}

// mergeIntoObjects has the compactor move the batches of a topic to objects. They must add up to f.targetBytes.
func (f *fixture) mergeIntoObjects(topic string) {
	f.T.Helper()
	f.rollAll(topic)
	f.Advance(time.Hour)
	f.scheduleMerge(topic)
	f.collectAll()
	f.wantPlainObjects()
}

func TestMergingKeepsTheBodiesOfSeveralBlocks(t *testing.T) {
	for name, config := range map[string]topics.Config{
		"whole batches":     {},
		"parts of batches":  {MinSegments: 2},
		"promoted messages": {Delays: record.DelaysAllowed, DefaultDelay: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.targetBytes = 150_000 // more than one batch, so that batches are moved, and less than half of all three
			f.newTopic("t", config)
			f.sendTwoBlocks("t", 3)
			f.Advance(2 * time.Minute)
			f.Must(delaytest.PromoteAll(t.Context(), f.Delay))
			f.mergeIntoObjects("t")
			f.wantBlockBodies(f.read("t"), 3*twoBlockKeys)
		})
	}
}

func TestMergingKeepsTheBodiesOfDeadLettersFromSeveralBlocks(t *testing.T) {
	for name, age := range map[string]time.Duration{"shared payload": 0, "copied payload": day} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.newTopic("dead", topics.Config{})
			f.newTopic("t", topics.Config{Retention: topics.Retention{Age: age}})
			f.Subscribe("t", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
			f.sendTwoBlocks("t", 1)
			f.deadLetter(f.NewProcess(), "t", twoBlockKeys)
			f.wantBlockBodies(f.read("dead"), twoBlockKeys)
			f.mergeIntoObjects("dead")
			f.wantBlockBodies(f.read("dead"), twoBlockKeys)
		})
	}
}

// Raising the retention moves expiring payloads to objects.
func TestMovedPayloadsKeepTheBodiesOfSeveralBlocks(t *testing.T) {
	f := newFixture(t)
	f.newTopic("t", topics.Config{Retention: topics.Retention{Age: day}})
	f.sendTwoBlocks("t", 2)
	f.setAge("t", 30*day)
	f.collectAll()
	f.Advance(2 * day)
	f.Records.Sweep(f.Millis())
	f.wantPlainObjects()
	f.wantBlockBodies(f.read("t"), 2*twoBlockKeys)
}

// One key is written again, so the cleaner rewrites the batch without that key's first message.
func TestCleanerKeepsTheBodiesOfSeveralBlocks(t *testing.T) {
	f := newFixture(t)
	f.newTopic("t", table(1))
	f.sendTwoBlocks("t", 1)
	const updated = "k0/3"
	f.Send("t", produce.Message{Key: []byte(updated), Body: []byte(blockBody(updated))})
	f.Advance(day)
	f.scheduleCleaner("t")
	f.collectAll()
	f.wantBlockBodies(f.read("t"), twoBlockKeys)
	f.Audit()
}

func TestFilesKeepTheBodiesOfSeveralBlocks(t *testing.T) {
	f := newFixture(t)
	m := f.newTopic("t", topics.Config{Files: record.FilesParquet})
	f.sendTwoBlocks("t", 2)
	f.advancePastMidnight()
	f.run()
	f.wantBlockBodies(f.readFiles(m), 2*twoBlockKeys)
}
