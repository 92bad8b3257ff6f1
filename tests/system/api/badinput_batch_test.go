package api

import (
	"bytes"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func encodeBatch(t *testing.T, codec batch.Codec, bodies ...[]byte) []byte {
	t.Helper()
	e := batch.NewEncoder(batch.Options{Codec: codec})
	for i, body := range bodies {
		key := fmt.Appendf(nil, "key-%d", i)
		headers, err := batch.MakeHeaders(map[string]string{"kind": "attack"})
		if err != nil {
			t.Fatal(err)
		}
		if err := e.Add(&batch.Record{Slot: queue.SlotOf(key), Key: key, Headers: headers, Body: body, TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
	}
	out, err := e.Finish(nil, [batch.NonceSize]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// Batches with a flipped bit, and truncated or extended ones, cause no server error and do not affect later requests.
func TestDamagedBatchesDoNoHarm(t *testing.T) {
	s := startServer(t)
	s.must("PUT", "/v1/topics/bits", nil, nil)
	s.must("PUT", "/v1/topics/bits/subscriptions/all", nil, nil)
	for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
		intact := encodeBatch(t, codec, []byte(secretPayload), bytes.Repeat([]byte(secretPayload), 20), nil)
		var bad [][]byte
		for i := range intact {
			flipped := bytes.Clone(intact)
			flipped[i] ^= 1 << (i % 8)
			bad = append(bad, flipped, intact[:i])
		}
		bad = append(bad, append(bytes.Clone(intact), 0), append(bytes.Clone(intact), intact...))
		accepted := 0
		for i, b := range bad {
			status, data := s.send("POST", "/v1/topics/bits/messages", wire.MediaTypeBatch, b)
			if status == http.StatusOK {
				accepted++
				t.Logf("%v: %d accepted: %s", codec, i, data)
			}
		}
		// A flip in the nonce may be accepted, because the nonce only identifies the batch.
		t.Logf("%v: %d of %d accepted", codec, accepted, len(bad))
		if status, data := s.send("POST", "/v1/topics/bits/messages", wire.MediaTypeBatch, intact); status != http.StatusOK {
			t.Fatalf("the intact batch was rejected: %d %s", status, data)
		}
	}
	var got wire.MessageList
	s.must("POST", "/v1/topics/bits/subscriptions/all/claims", map[string]any{"max_messages": 1000}, &got)
	for _, m := range got.Messages {
		if m.Error != nil {
			t.Errorf("%s: %v", m.ID, m.Error)
		}
	}
}

// upload stores an object through a presigned URL and returns its key.
func (s *testServer) upload(topic string, data []byte) string {
	s.t.Helper()
	var out wire.UploadsAnswer
	s.must("POST", "/v1/topics/"+topic+"/uploads", map[string]any{"objects": []any{map[string]any{"size": len(data)}}}, &out)
	if status, response := s.send(out.Uploads[0].Method, out.Uploads[0].URL, "", data); status != http.StatusCreated {
		s.t.Fatalf("upload: %d %s", status, response)
	}
	return out.Uploads[0].Object
}

// The server reads only the index of an uploaded batch, so it rejects a flipped bit there. A flipped bit in a body
// withholds the damaged messages from consumers, and no others.
func TestDamagedUploadsAreRejectedOrWithheld(t *testing.T) { checkDamagedUploads(t, 7) }

func TestUploadsDamagedAtEveryByte_Slow(t *testing.T) { checkDamagedUploads(t, 1) }

// checkDamagedUploads flips a bit in one of every stride bytes.
func checkDamagedUploads(t *testing.T, stride int) {
	s := startServer(t)
	for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
		topic := "flipped-" + codec.String()
		s.must("PUT", "/v1/topics/"+topic, nil, nil)
		s.must("PUT", "/v1/topics/"+topic+"/subscriptions/all", map[string]any{"visibility_timeout": 3600}, nil)
		intact := encodeBatch(t, codec, []byte(secretPayload), bytes.Repeat([]byte(secretPayload), 20), nil)
		header, err := batch.ParseHeader(intact)
		if err != nil {
			t.Fatal(err)
		}
		var bad [][]byte
		for i := range intact {
			flipped := bytes.Clone(intact)
			flipped[i] ^= 1 << (i % 8)
			bad = append(bad, flipped)
		}
		bad = append(bad, intact[:len(intact)-1], append(bytes.Clone(intact), 0), intact[:header.PrefixLen()], intact[:1], nil)
		accepted := 0
		for i, b := range bad {
			if i < len(intact) && i%stride != 0 {
				continue
			}
			reference := map[string]any{"object": s.upload(topic, b), "format": "batch"}
			var out wire.ProduceAnswer
			s.must("POST", "/v1/topics/"+topic+"/references", map[string]any{"references": []any{reference}}, &out)
			inBodies := i >= header.PrefixLen() && i < len(intact)
			switch r := out.Results[0]; {
			case r.Error == nil && !inBodies:
				t.Errorf("%s: damaged batch %d was accepted", codec, i)
			case r.Error != nil && r.Error.Code != queue.CodeObjectInvalid:
				t.Errorf("%s: damaged batch %d: got error %v, want an invalid object", codec, i, r.Error)
			case r.Error == nil:
				accepted += len(out.Results)
			}
		}
		got := 0
		for {
			var page wire.MessageList
			s.must("POST", "/v1/topics/"+topic+"/subscriptions/all/claims", map[string]any{"max_messages": 1000}, &page)
			if len(page.Messages) == 0 {
				break
			}
			got += len(page.Messages)
		}
		var st wire.Subscription
		s.must("GET", "/v1/topics/"+topic+"/subscriptions/all", nil, &st)
		if got == 0 || st.Status.Delayed == 0 || got+int(st.Status.Delayed) != accepted {
			t.Errorf("%s: of %d messages, %d were delivered and %d withheld; want some of each, and all accounted for", codec, accepted, got,
				st.Status.Delayed)
		}
	}
}
