//go:build localstack

package localstack

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	// fastCompaction tunes the compactor to merge, export and delete within seconds. That is safe because no reader in
	// these tests uses an older page.
	fastCompaction = "compact=age=5s,grace=5s,target=32768,files=1s"
	// mergeAge is the age in fastCompaction.
	mergeAge = 5 * time.Second
)

// compacted checks that the compactor merges small batches without changing their messages, and deletes the objects
// that it replaced and those of a deleted topic.
func compacted(t *testing.T, d *deployment) {
	s := newResourceEditor(t, d)
	d.topic(t, "doomed", object{}, object{})
	doomed := s.createdObject(t, "batches/", func() { d.produce(t, "doomed", object{"body": noise(20_000)}) })
	d.deleteTopics(t, "doomed")
	s.runScheduled(t, "Compactor") // starts the removal's grace period

	d.topic(t, "compacted", object{}, object{})
	want := s.produceAndMerge(t, "compacted")
	if got := d.readAll(t, "compacted"); !maps.Equal(got, want) {
		t.Errorf("after compaction readers see %d messages that differ from the %d that were sent", len(got), len(want))
	}
	s.compactUntilDeleted(t, doomed)
	eventually(t, "the compactor's metrics report a deletion", func() bool {
		return d.reported(t, "Compactor", func(r run) bool { return r.Deleted > 0 })
	})
}

// produceAndMerge fills a topic, and runs the compactor until the first messages exist only in a merged object. It reads
// no message, so that no function has one in its cache. It returns what readAll should return.
func (s *resourceEditor) produceAndMerge(t *testing.T, topic string) map[string]string {
	t.Helper()
	sent, segment := map[string]string{}, ""
	produce := func(size int) {
		var messages []object
		for i := range 5 {
			messages = append(messages, object{"key": fmt.Sprint("k", i), "body": noise(size)})
		}
		for i, r := range s.produce(t, topic, messages...) {
			sent[r.ID] = fmt.Sprint(messages[i]["key"], " ", messages[i]["body"])
			segment, _, _ = strings.Cut(r.ID, "-")
		}
	}
	// A batch of large messages is stored as an object, but is small enough to be merged.
	const small, large = 20, 2500
	first := s.createdObject(t, "batches/", func() { produce(large) })
	for range 16 {
		produce(small)
		produce(small)
		produce(large)
	}
	// With a short grace period a work record is due at once, and the compactor drops it if the pages are too young.
	time.Sleep(mergeAge)
	// Only some rolls schedule a merge, and which ones depends on the size of the head.
	for !s.hasWorkRecord(t, segment) {
		if len(sent) > 10_000 {
			t.Fatal("no roll has scheduled a merge")
		}
		produce(small)
	}
	s.compactUntilDeleted(t, first)
	return sent
}

// compactUntilDeleted runs the compactor until the bucket has no object with any of the given keys or prefixes.
func (s *resourceEditor) compactUntilDeleted(t *testing.T, prefixes ...string) {
	t.Helper()
	eventually(t, fmt.Sprint("the compactor deletes ", prefixes), func() bool {
		s.runScheduled(t, "Compactor")
		return !slices.ContainsFunc(prefixes, func(prefix string) bool { return len(s.objectKeys(t, prefix)) > 0 })
	})
}

func (d *deployment) deleteTopics(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		if a := d.call(t, "DELETE", "/v1/topics/"+name, nil); a.status/100 != 2 {
			t.Fatalf("delete %s: %v", name, a)
		}
	}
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

// objectKeys lists the deployment's objects under a prefix.
func (s *resourceEditor) objectKeys(t *testing.T, prefix string) (keys []string) {
	t.Helper()
	pages := s3.NewListObjectsV2Paginator(s.s3, &s3.ListObjectsV2Input{Bucket: &s.BucketName, Prefix: &prefix})
	for pages.HasMorePages() {
		page, err := pages.NextPage(t.Context())
		done[any](t)(nil, err)
		for _, o := range page.Contents {
			keys = append(keys, *o.Key)
		}
	}
	return keys
}

// createdObject calls create, and returns the key of the one object that it added under a prefix.
func (s *resourceEditor) createdObject(t *testing.T, prefix string, create func()) string {
	t.Helper()
	before := s.objectKeys(t, prefix)
	create()
	added := slices.DeleteFunc(s.objectKeys(t, prefix), func(key string) bool { return slices.Contains(before, key) })
	if len(added) != 1 {
		t.Fatalf("got the new objects %q, want one under %s", added, prefix)
	}
	return added[0]
}
