package compat

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// distributions stores a cursor in each state of a distribution, with leaves in two shards. It distributes the messages itself, because
// only competing processes would. A later version must accept the receipts, and deliver each unclaimed message as a first attempt.
func (s *scenario) distributions() {
	const (
		topic = "/v1/topics/distributed"
		start = record.ShardStripe - 4 // the messages before it only fill the first shard's offsets
	)
	ctx, store := s.t.Context(), s.system.Consume.Cursors
	span := func(lo, hi queue.Offset) record.OffsetRange {
		return record.OffsetRange{Lo: start + lo, Hi: start + hi}
	}
	cases := []struct {
		name, settings string
		state          record.DistributionState
		distributions  [][]record.OffsetRange
	}{
		{"begun", "", record.DistributionBegun, nil},
		{"written", "", record.DistributionWritten, [][]record.OffsetRange{{span(1, 7)}}},
		{"abandoned", "", record.DistributionAbandoned, [][]record.OffsetRange{{span(1, 7)}}},
		{"ordered", `,"ordering":"key"`, record.DistributionWritten, [][]record.OffsetRange{{span(1, 3), span(7, 8)}, {span(3, 7)}}}, // overlapping
	}
	s.do("PUT "+topic, "")
	s.do("POST "+topic+"/messages", `{"messages":[`+strings.Repeat(`{"body":"x"},`, start-1)+`{"body":"x"}]}`)
	for _, c := range cases {
		s.do("PUT "+topic+"/subscriptions/"+c.name, `{"start":"latest","visibility_timeout":40000`+c.settings+`}`)
	}
	for i, key := range "abcdefghbgh" {
		s.do("POST "+topic+"/messages", fmt.Sprintf(`{"messages":[{"key":"%c","body":"job %d"}]}`, key, i))
	}
	m, err := s.system.Catalog.Reload(ctx, "distributed")
	must(s.t, err)
	for _, c := range cases {
		path, sub, seg := topic+"/subscriptions/"+c.name, m.Subscriptions[c.name], m.Open[0].ID
		before := s.do("POST "+path+"/claims", `{"max_messages":1}`).Messages[0].Receipt
		for _, ranges := range c.distributions {
			must(s.t, consumetest.Distribute(ctx, store, sub, seg, 3, ranges...))
		}
		after := s.do("POST "+path+"/claims", `{"max_messages":1}`).Messages[0].Receipt
		if c.state != record.DistributionWritten {
			first, err := store.Read(ctx, record.CursorKey(sub.ID, seg))
			must(s.t, err)
			_, _, err = store.SetDistribution(ctx, first, c.state)
			must(s.t, err)
		}
		drain := step{Do: "drain " + path}
		if c.state == record.DistributionBegun {
			drain.After = cursors.DistributionTime.Seconds() // claims return nothing while the distribution may still be written
		}
		s.record(step{Do: "POST " + path + "/ack", Body: fmt.Sprintf(`{"receipts":[%q,%q]}`, before, after)}, drain)
	}
}
