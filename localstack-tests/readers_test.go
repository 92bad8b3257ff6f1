//go:build localstack

package localstack

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
)

// readerGroups reads across a split, alone and in a group, which exercises every reader operation.
func readerGroups(t *testing.T, d *deployment) {
	const topic = "readers"
	c, ctx := sdkClient(t, d), t.Context()
	defer c.Close()
	d.topic(t, topic, object{}, object{})
	d.produce(t, topic, object{"key": "k", "body": "before"})
	for seg, err := range c.OpenSegments(ctx, topic) {
		if err == nil {
			_, err = c.Split(ctx, topic, seg.ID, client.SplitOptions{})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	d.produce(t, topic, object{"key": "k", "body": "after"})
	read := func(group string, want ...string) {
		t.Helper()
		reader, err := client.NewReader(c, topic, client.ReaderOptions{Group: group, StopAtEnd: true})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		err = reader.Run(ctx, func(_ context.Context, m *client.Received) error {
			got = append(got, string(m.Body))
			return nil
		})
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("group %q has read %q, %v", group, got, err)
		}
	}
	read("", "before", "after")
	read("index", "before", "after")
	read("index")

	g, err := c.GetReaderGroup(ctx, topic, "index")
	if err != nil || g.Lag != 0 || len(g.Members) != 0 {
		t.Errorf("status %+v, %v", g, err)
	}
	var joined struct {
		TopicID string `json:"topic_id"`
		Epoch   int
	}
	const group = "/v1/topics/" + topic + "/readers/index"
	d.call(t, "POST", group+"/join", object{"member": "a"}).into(t, &joined)
	for epoch, status := range map[int]int{joined.Epoch: 204, joined.Epoch - 1: 409} {
		if a := d.call(t, "POST", group+"/checkpoint", object{"topic_id": joined.TopicID, "member": "a", "epoch": epoch}); a.status != status {
			t.Errorf("a checkpoint under epoch %d: %v", epoch, a)
		}
	}
	for entry, err := range c.ListReaderGroups(ctx, topic) {
		if err == nil {
			err = c.DeleteReaderGroup(ctx, topic, entry.Name)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.GetReaderGroup(ctx, topic, "index"); !errors.Is(err, client.ErrGroupNotFound) {
		t.Errorf("the deleted group: %v", err)
	}
}
