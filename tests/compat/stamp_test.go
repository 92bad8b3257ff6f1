package compat

import (
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// compactionTime lets the compactor merge new batches, and then delete the bytes that it has replaced.
	compactionTime = 26 * time.Hour
	// newMessages is enough commits to roll a head, which the compactor waits for.
	newMessages = 70
	newBody     = "after the stamp"
)

// TestStampedDataTakesWritesAndACompaction stamps the data of each earlier version, appends to its segments, and compacts old and
// new messages together. All of them must then be unchanged.
func TestStampedDataTakesWritesAndACompaction(t *testing.T) {
	files, err := filepath.Glob("testdata/stored/*/*.txt")
	must(t, err)
	for _, file := range files {
		t.Run(strings.TrimPrefix(file, "testdata/stored/"), func(t *testing.T) {
			if filepath.Base(file) == "folder.txt" { // openTable calls t.Setenv, which a parallel test must not
				t.Parallel()
			}
			r := readTranscript(t, strings.TrimSuffix(file, ".txt")+".jsonl")
			dir, table := restore(t, read(t, file))
			n := openNode(t, dir, table, r.At)
			defer n.close()
			_, err := storeformat.Stamp(t.Context(), n.records, queue.NewIDs(nil))
			must(t, err)

			written := "log"
			if n.do(t, step{Do: "GET /v1/topics/log"}).Status == http.StatusNotFound {
				written = "lost" // some tables lack the log
			}
			subscription := "/v1/topics/" + written + "/subscriptions/after-the-stamp"
			n.mustDo(t, nil, "PUT "+subscription, `{"start":"earliest"}`)
			reads := n.lastingMessages(t, r)
			for i := range newMessages {
				reads = append(reads, n.sendText(t, written, i))
			}
			n.scheduleMerges(t)
			n.advance(time.Hour)
			merged, err := n.system.Compact.Run(t.Context())
			must(t, err)
			n.advance(compactionTime - time.Hour)
			freed, err := n.system.Compact.Run(t.Context())
			must(t, err)
			if merged.Refs == 0 || freed.Deleted == 0 {
				t.Errorf("the compactor reported %+v and then %+v, want merged refs and then deletions", merged, freed)
			}

			for _, want := range reads {
				if d := diff(responsePath, want.Response, normalize(n.do(t, want).Response)); len(d) > 0 {
					t.Errorf("%s: %s", want.Do, d)
				}
			}
			if delivered := fmt.Sprint(n.drain(t, subscription)); strings.Count(delivered, newBody) != newMessages {
				t.Errorf("got %.1000s, want all new messages among them", delivered)
			}
			must(t, n.system.Compact.CollectAll(t.Context())) // for the payload records that older versions left to expire
			n.fsck(t)
		})
	}
}

// lastingMessages reads the messages that a transcript names and that outlast compactionTime.
func (n *node) lastingMessages(t *testing.T, r transcript) (reads []step) {
	// These topics have neither a short retention nor compaction by key.
	lasting := regexp.MustCompile(`^GET /v1/topics/(log|orders|lost|kept|branch|twig|fenced)/messages/`)
	for _, c := range r.Steps {
		if !lasting.MatchString(c.Do) {
			continue
		}
		c = n.do(t, step{Do: c.Do})
		m, _ := normalize(c.Response).(map[string]any)
		if m["id"] == nil {
			continue
		}
		if text, expires := m["expires_at"].(string); expires {
			at, err := time.Parse(time.RFC3339, text)
			must(t, err)
			if !at.After(r.At.Add(compactionTime)) {
				continue
			}
		}
		reads = append(reads, c)
	}
	if len(reads) == 0 {
		t.Fatal("the transcript reads no message that lasts")
	}
	return reads
}

// scheduleMerges gives every segment a work record. Writers do so only for one roll in queue.WorkRolls.
func (n *node) scheduleMerges(t *testing.T) {
	var list wire.TopicList
	n.mustDo(t, &list, "GET /v1/topics", "")
	for _, topic := range list.Topics {
		if topic.Link != nil {
			continue
		}
		var found struct {
			Segments []struct{ ID queue.SegmentID }
		}
		n.mustDo(t, &found, "GET /v1/topics/"+topic.Name+"/segments", "")
		for _, segment := range found.Segments {
			work := &record.Work{Due: queue.MillisOf(n.now().Add(queue.CompactAge)), Segment: segment.ID, Topic: topic.ID}
			must(t, meta.Commit(t.Context(), n.records, meta.Put{Record: work, Version: 1}))
		}
	}
}

// sendText sends a message, and returns the step that reads it.
func (n *node) sendText(t *testing.T, topic string, number int) step {
	t.Helper()
	key, body := fmt.Sprint("c", number%2), fmt.Sprint(newBody, " ", number)
	var sent struct{ Results []struct{ ID string } }
	n.mustDo(t, &sent, "POST /v1/topics/"+topic+"/messages", fmt.Sprintf(`{"messages":[{"key":%q,"body":%q}]}`, key, body))
	return step{Do: "GET /v1/topics/" + topic + "/messages/" + sent.Results[0].ID, Response: map[string]any{"key": key, "body": body}}
}
