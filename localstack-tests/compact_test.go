//go:build localstack

package localstack

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// fastCompaction tunes the compactor to merge and delete within minutes. That is safe because no reader in these tests
// uses an older page.
const fastCompaction = "compact=age=5s,grace=5s,target=32768"

// compacted checks that the scheduled compactor merges small batches, deletes the objects it replaced, and removes a
// deleted topic, while readers keep seeing the same bytes. It calls beforePoll each time before it checks the compactor's
// progress, so that a test can run the compactor instead of waiting for the schedule.
func compacted(t *testing.T, d *deployment, beforePoll func()) {
	const each = 5
	s := newResourceEditor(t, d)
	d.topic(t, "compacted", object{}, object{})
	// Only some rolls schedule a merge, and which ones depends on the size of the head.
	calls := 0
	for scheduled := false; calls < 50 || !scheduled; calls++ {
		if calls == 2000 {
			t.Fatal("no roll has scheduled a merge")
		}
		var messages []object
		for j := range each {
			// Some requests are large enough to be stored as an object, but small enough to be merged.
			size := 20
			if calls%3 == 0 {
				size = 2500
			}
			messages = append(messages, object{"key": fmt.Sprintf("k%d", j), "body": fmt.Sprintf("%d/%d %s", calls, j, noise(size))})
		}
		segment, _, _ := strings.Cut(d.produce(t, "compacted", messages...)[0].ID, "-")
		scheduled = scheduled || calls%5 == 0 && s.hasWorkRecord(t, segment)
	}
	want := d.readAll(t, "compacted")
	if len(want) != calls*each {
		t.Fatalf("%d messages, want %d", len(want), calls*each)
	}
	d.topic(t, "doomed", object{}, object{})
	d.produce(t, "doomed", object{"body": noise(20_000)})
	if a := d.call(t, "DELETE", "/v1/topics/doomed", nil); a.status/100 != 2 {
		t.Fatalf("delete: %v", a)
	}
	before := d.stored(t, "batches/")
	// The first run merges and the next one deletes. Removing a topic takes a few more.
	const patience = 6 * time.Minute
	within(t, patience, "batches are merged", func() bool {
		beforePoll()
		return d.stored(t, "segments/") > 1 // one is the marker
	})
	within(t, patience, "replaced objects are deleted", func() bool {
		beforePoll()
		return d.stored(t, "batches/") < before-1
	})
	if got := d.readAll(t, "compacted"); !maps.Equal(got, want) {
		t.Errorf("after compaction readers see %d messages that differ from the %d before", len(got), len(want))
	}
	eventually(t, "the compactor's metrics report a deletion", func() bool { // its run may not have ended yet
		return slices.ContainsFunc(d.runs(t, d.stack, "Compactor"), func(r run) bool { return r.Deleted > 0 })
	})
}

// hasWorkRecord reports whether the compactor's index has a record for a segment.
func (s *resourceEditor) hasWorkRecord(t *testing.T, segment string) bool {
	t.Helper()
	out, err := s.dynamodb.Query(t.Context(), &dynamodb.QueryInput{
		TableName: &s.TableName, KeyConditionExpression: new("pk = :pk"),
		ExpressionAttributeValues: map[string]dynamotypes.AttributeValue{":pk": &dynamotypes.AttributeValueMemberS{Value: record.WorkPK(0)}},
	})
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(out.Items, func(item map[string]dynamotypes.AttributeValue) bool {
		sk, ok := item["sk"].(*dynamotypes.AttributeValueMemberS)
		return ok && strings.HasSuffix(sk.Value, segment)
	})
}

// readAll reads a topic through the API and returns the bodies by message ID.
func (d *deployment) readAll(t *testing.T, topic string) map[string]string {
	t.Helper()
	var segments struct{ Segments []struct{ ID string } }
	d.call(t, "GET", "/v1/topics/"+topic+"/segments", nil).into(t, &segments)
	out := make(map[string]string)
	for _, seg := range segments.Segments {
		for next := int64(0); ; {
			var got struct {
				Records    []message `json:"records"`
				NextOffset int64     `json:"next_offset"`
			}
			d.call(t, "GET", fmt.Sprintf("/v1/topics/%s/segments/%s/records?offset=%d&limit=200", topic, seg.ID, next), nil).into(t, &got)
			for _, m := range got.Records {
				out[m.ID] = m.Key + " " + m.Body
			}
			if got.NextOffset == next || len(got.Records) == 0 {
				break
			}
			next = got.NextOffset
		}
	}
	return out
}

// stored counts the deployment's objects under a prefix, at most 1,000.
func (d *deployment) stored(t *testing.T, prefix string) int {
	t.Helper()
	target := d.url + "/" + d.BucketName + "?list-type=2&prefix=" + url.QueryEscape(prefix)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, target, nil)
	if err != nil {
		t.Fatal(err)
	}
	empty := sha256.Sum256(nil)
	req.Header.Set("X-Amz-Content-Sha256", hex.EncodeToString(empty[:]))
	a, err := d.send(t.Context(), "s3", req, nil)
	if err != nil || a.status != http.StatusOK {
		t.Fatalf("list objects: %v, %v", a, err)
	}
	return strings.Count(string(a.body), "<Key>")
}
