package api

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestDeliverAutoKeepsLargeUploadsOutOfTheResponse(t *testing.T) {
	const limit = queue.DefaultClaimBytes
	s := startServer(t)
	for i, c := range []struct {
		size        int
		request     map[string]any
		byReference bool
	}{
		{limit + 1, map[string]any{"deliver": "auto"}, true},
		{limit, map[string]any{"deliver": "auto"}, false},
		{limit, map[string]any{"deliver": "auto", "max_bytes": 1}, false},
		{limit + 1, map[string]any{"deliver": "auto", "max_bytes": limit + 1}, false},
		{limit + 1, map[string]any{}, false},
	} {
		topic := fmt.Sprint("uploads-", i)
		path := "/v1/topics/" + topic
		s.must("PUT", path, nil, nil)
		s.must("PUT", path+"/subscriptions/s", nil, nil)
		upload := wire.ReferenceIn{Object: s.upload(topic, make([]byte, c.size)), Format: wire.FormatPayload}
		s.must("POST", path+"/references", wire.ReferencesRequest{References: []wire.ReferenceIn{upload}}, nil)
		var claimed wire.MessageList
		s.must("POST", path+"/subscriptions/s/claims", c.request, &claimed)
		if len(claimed.Messages) != 1 || (claimed.Messages[0].Reference != nil) != c.byReference {
			t.Errorf("%d bytes with %v: got %d messages, want one with a reference: %t", c.size, c.request, len(claimed.Messages), c.byReference)
		}
	}
}
