package compat

import (
	"fmt"
	"path"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestSubscribersSurviveUpgrade opens a data folder in which the server of 7b4953eb has served each subscriber with a
// dispatcher of its own. The topic "source" and the SNS topic "source.fifo" have the messages 0 to 5, and these subscribers,
// whose queues are named like "forward-paused" and "sns-paused":
//
//	current   has forwarded all messages
//	filtered  has forwarded the even ones
//	paused    was paused after message 1
//	failing   has messages that wait for a retry; the forward's queue is still fenced
//	claimed   has messages in a claim
func TestSubscribersSurviveUpgrade(t *testing.T) {
	t.Parallel()
	dir, _ := restore(t, read(t, "testdata/subscribers-7b4953e.txt"))
	s := &scenario{t: t, node: openNode(t, dir, nil, time.Date(2026, 12, 30, 12, 0, 0, 0, time.UTC))}
	defer s.close()
	s.wantUnsettledCursors()
	sources := map[string]string{"forward": "source", "sns": "source.fifo.sns"}
	s.do("PUT /v1/topics/forward-failing/fence", `{"token":""}`)
	for _, source := range sources {
		m, err := s.system.Catalog.Reload(t.Context(), source)
		must(t, err)
		for name := range m.Subscriptions {
			s.do("POST "+path.Join("/v1/topics", source, "subscriptions", name, "resume"), "")
		}
	}
	for n := 6; n < 9; n++ {
		s.sendNumber(n)
		for _, source := range sources {
			s.dispatch(t, source)
			if got := s.countMembers(source); n == 8 && got != 5 {
				t.Errorf("%s: the cursor group has %d members after message %d", source, got, n)
			}
		}
	}
	for kind := range sources {
		for _, name := range []string{"current", "paused", "failing", "claimed"} {
			s.wantBodies(kind+"-"+name, "0", "1", "2", "3", "4", "5", "6", "7", "8")
		}
		s.wantBodies(kind+"-filtered", "0", "2", "4", "6", "8")
	}
	s.fsck(t)
}

// wantUnsettledCursors checks that the data has the claims and retries that the test is about.
func (s *scenario) wantUnsettledCursors() {
	var claims, retries int
	for found, err := range meta.ScanAll(s.t.Context(), s.records.(meta.Scanner)) {
		must(s.t, err)
		if cur, ok := found.Record.(*record.Cursor); ok {
			claims += len(cur.Claims)
			retries += len(cur.Retries)
		}
	}
	if claims < 2 || retries < 2 {
		s.t.Errorf("the data has %d claims and %d retries, want at least 2 of each", claims, retries)
	}
}

func (s *scenario) sendNumber(n int) {
	const attribute = "&MessageAttributes.entry.1."
	s.do("POST /v1/topics/source/messages", fmt.Sprintf(`{"messages":[{"key":"a","body":"%d","headers":{"odd":"%d"}}]}`, n, n%2))
	s.callSNS(fmt.Sprintf("Publish&TopicArn="+snsARN+"source.fifo&MessageGroupId=a&Message=%d"+
		attribute+"Name=odd"+attribute+"Value.DataType=String"+attribute+"Value.StringValue=%d", n, n%2))
}

func (s *scenario) wantBodies(topic string, want ...string) {
	s.t.Helper()
	var page struct{ Messages []struct{ Body string } }
	s.mustDo(s.t, &page, "GET /v1/topics/"+topic+"/messages?limit=100", "")
	var got []string
	for _, m := range page.Messages {
		got = append(got, m.Body)
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("%s: got %q, want %q", topic, got, want)
	}
}

// countMembers returns the size of the cursor group in a topic's first segment.
func (s *scenario) countMembers(topic string) int {
	s.t.Helper()
	m, err := s.system.Catalog.Reload(s.t.Context(), topic)
	must(s.t, err)
	members, _, err := meta.Fetch[*record.GroupMembers](s.t.Context(), s.records, record.GroupMembersKey(m.Open[0].ID))
	if queue.Is(err, queue.KindNotFound) {
		return 0
	}
	must(s.t, err)
	return len(members.IDs)
}
