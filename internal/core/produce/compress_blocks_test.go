package produce_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
)

// messagesOfTwoBlocks returns ten different messages that fill two compressed blocks. A batch.Reader decompresses the
// second block into the buffer of the first, so code that keeps a body without copying it gets another message's body.
func messagesOfTwoBlocks() []produce.Message {
	out := make([]produce.Message, 10)
	for i := range out {
		out[i].Body = bytes.Repeat([]byte{'a' + byte(i)}, batch.DefaultBlockBytes/5-100)
	}
	return out
}

// wantBodiesInOrder checks that the only segment of a topic has exactly the given messages.
func (f *fixture) wantBodiesInOrder(topic string, want []produce.Message) {
	f.t.Helper()
	stored, seg := f.bodies(topic), f.Topic(topic).Open[0]
	if len(stored) != len(want) {
		f.t.Errorf("the topic has %d messages, want %d", len(stored), len(want))
	}
	for i, m := range want {
		if got := stored[fmt.Sprintf("%s-%d", seg.ID, i)]; got != string(m.Body) {
			f.t.Errorf("message %d has the body %.10q, want %.10q", i, got, m.Body)
		}
	}
}

// A batch that contains a duplicate is decoded, and encoded again without it.
func TestReencodedBatchOfSeveralBlocksKeepsItsBodies(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DedupWindow: time.Hour})
	sent := messagesOfTwoBlocks()
	enc := batch.NewEncoder(batch.Options{Codec: batch.CodecZstd})
	for i := range sent {
		sent[i].DedupID = fmt.Sprint("id", i)
		f.Must(enc.Add(&batch.Record{Body: sent[i].Body, DedupID: []byte(sent[i].DedupID)}))
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	f.Must(err)
	f.Send("t", sent[0])
	f.Must(f.Produce.ProduceBatch(t.Context(), produce.BatchRequest{Topic: "t", Data: data}))
	f.wantBodiesInOrder("t", sent)
}

func TestDelayedPayloadOfSeveralBlocksKeepsItsBodies(t *testing.T) {
	f := newBilledFixture(t, true)
	sent := messagesOfTwoBlocks()
	for i := range sent {
		sent[i].Delay, sent[i].HasDelay = time.Minute, true
	}
	first := *f.Send("t", sent...).Runs[0].Delayed
	if got := f.compressedPayloads(); got != 1 {
		t.Fatalf("got %d compressed payloads, want 1", got)
	}

	// An edit of the headers copies the body. The edited messages, one of each block, become visible after the others.
	headers := map[string]string{"edited": "yes"}
	for n, index := range []uint32{1, 8} {
		id := first
		id.Index += index
		f.Must(f.Delay.Edit(t.Context(), "t", id, delay.Edit{Headers: &headers, Delay: new(time.Duration(n+2) * time.Minute)}))
	}
	f.Advance(time.Hour)
	f.Must(delaytest.PromoteAll(t.Context(), f.Delay))
	var want []produce.Message
	for _, i := range []int{0, 2, 3, 4, 5, 6, 7, 9, 1, 8} {
		want = append(want, sent[i])
	}
	f.wantBodiesInOrder("t", want)
}
