package inuse_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/inuse"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// slowDeletes calls meanwhile before each deletion takes effect.
type slowDeletes struct {
	blob.Store
	meanwhile func()
}

func (s *slowDeletes) Delete(ctx context.Context, keys ...string) error {
	s.meanwhile()
	return s.Store.Delete(ctx, keys...)
}

func TestObjectGetsNoURLOnceItsDeletionHasBegun(t *testing.T) {
	s := teststore.New(t, teststore.Options{})
	key, err := s.Blob.Create(t.Context(), blob.PrefixBatches, []byte("body"))
	s.Must(err)
	objects := &slowDeletes{Store: s.Blob}
	tracker := inuse.New(s.Meta, objects, s.IDs, s.Now)
	wantNoURL := func() {
		if err := tracker.PinURL(t.Context(), "segment", key, s.Now().Add(queue.PresignTTL)); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("got %v, want NotFound", err)
		}
	}
	objects.meanwhile = wantNoURL
	tracker.InvalidatePages()
	s.Must(tracker.Delete(t.Context(), []string{key}))
	wantNoURL()
}

func TestURLsCostOneWriteAMinute(t *testing.T) {
	s := teststore.New(t, teststore.Options{})
	tracker := inuse.New(s.Meta, s.Blob, s.IDs, s.Now)
	calls := s.Count(func() {
		for range 180 {
			s.Must(tracker.PinURL(t.Context(), "segment", "object", s.Now().Add(queue.PresignTTL)))
			s.Advance(time.Second)
		}
	})
	if calls.Calls() != 4 {
		t.Errorf("three minutes of URLs cost %s, want one read and three writes", teststore.Ops(calls))
	}
}
