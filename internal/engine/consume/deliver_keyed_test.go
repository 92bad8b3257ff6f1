package consume_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestKeysWaitForUnavailableObjects: the object store fails for some messages of a claim. Later messages of their keys must wait,
// other keys go on, and no attempt is counted.
func TestKeysWaitForUnavailableObjects(t *testing.T) {
	for name, c := range map[string]struct {
		// objects are single messages in objects that cannot be read; each is followed by a batch that can.
		objects, batches []string
		during, after    string
	}{
		"one object":          {[]string{"a1"}, []string{"a2 c1"}, "c1", "a1 a2"},
		"two keys":            {[]string{"a1", "b1"}, []string{"a2 b0 c1", "b2 c2"}, "b0 c1 c2", "a1 a2 b1 b2"},
		"twice the same key":  {[]string{"a1", "a3"}, []string{"a2 c1", "a4"}, "c1", "a1 a2 a3 a4"},
		"no key, so no order": {[]string{"-1"}, []string{"-2 c1"}, "-2 c1", "-1"},
	} {
		t.Run(name, func(t *testing.T) {
			e, damage := withSpoiled(t)
			_, seg := e.keyed(nil)
			for i, body := range c.objects {
				e.addPayloadKeyed(seg, body, false)
				e.addKeys(seg, false, c.batches[i])
			}
			uploads, err := e.bareBlob.List(t.Context(), blob.PrefixUploads, "", 10)
			if err != nil {
				t.Fatal(err)
			}
			for _, object := range uploads.Objects {
				damage[object.Key] = func([]byte) ([]byte, error) {
					return nil, &queue.Error{Op: "get object", Kind: queue.KindUnavailable}
				}
			}
			e.ack("a", e.wantClaim("during the outage", 10, c.during))
			clear(damage)
			for _, m := range e.wantClaim("after the outage", 10, c.after) {
				if m.attempt != 1 {
					t.Errorf("%s is at attempt %d", m.body, m.attempt)
				}
			}
		})
	}
}
