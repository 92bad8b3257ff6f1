package fault_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestBlobConformance(t *testing.T) {
	blobtest.Run(t, blobtest.Harness{
		New:       func(testing.TB) blob.Store { return fault.Blob(newBlob(), fault.NewPlan(fault.Options{})) },
		HugeBytes: -1,
	})
}

// withObject returns a store that has "0123456789" under uploads/a, and a wrapper whose first call gets f.
func withObject(t *testing.T, f fault.Fault) (bare, wrapped blob.Store) {
	t.Helper()
	bare = newBlob()
	if _, err := bare.Put(t.Context(), "uploads/a", strings.NewReader("0123456789"), blob.Expected{Size: 10}); err != nil {
		t.Fatal(err)
	}
	return bare, fault.Blob(bare, fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: f}))
}

func TestFailAfterLeavesTheObject(t *testing.T) {
	ctx := t.Context()
	bare, s := withObject(t, fault.FailAfter)
	_, err := s.Create(ctx, blob.PrefixBatches, []byte("x"))
	wantKind(t, err, queue.KindOutcomeUnknown)
	page, err := bare.List(ctx, blob.PrefixBatches, "", 10)
	if err != nil || len(page.Objects) != 1 {
		t.Errorf("objects %v, error %v", page.Objects, err)
	}

	bare, s = withObject(t, fault.FailAfter)
	_, err = s.Put(ctx, "uploads/b", strings.NewReader("x"), blob.Expected{Size: 1})
	wantKind(t, err, queue.KindOutcomeUnknown)
	if _, err := bare.Head(ctx, "uploads/b"); err != nil {
		t.Error(err)
	}

	bare, s = withObject(t, fault.FailAfter)
	wantKind(t, s.Delete(ctx, "uploads/a"), queue.KindOutcomeUnknown)
	if _, err := bare.Head(ctx, "uploads/a"); !queue.Is(err, queue.KindNotFound) {
		t.Error(err)
	}
}

func TestFailedGetKeepsDst(t *testing.T) {
	_, s := withObject(t, fault.FailAfter)
	got, err := s.Get(t.Context(), "uploads/a", blob.Span{}, []byte("dst"))
	wantKind(t, err, queue.KindUnavailable)
	if string(got) != "dst" {
		t.Errorf("got %q, want dst unchanged", got)
	}
}

func TestRepeatedPut(t *testing.T) {
	ctx := t.Context()
	bare, s := withObject(t, fault.Repeat)
	_, err := s.Put(ctx, "uploads/b", strings.NewReader("xyz"), blob.Expected{Size: 3})
	wantKind(t, err, queue.KindExists)
	got, err := bare.Get(ctx, "uploads/b", blob.Span{}, nil)
	if string(got) != "xyz" || err != nil {
		t.Errorf("got %q, error %v", got, err)
	}
	// A failing source fails on both attempts.
	_, s = withObject(t, fault.Repeat)
	broken := io.MultiReader(strings.NewReader("x"), iotestError{})
	_, err = s.Put(ctx, "uploads/b", broken, blob.Expected{Size: 3})
	wantKind(t, err, queue.KindUnavailable)
}

func TestMultipartCallsGetFaults(t *testing.T) {
	bare, s := withObject(t, fault.FailAfter)
	_, err := s.StartMultipart(t.Context(), "uploads/b", 1, "")
	wantKind(t, err, queue.KindOutcomeUnknown)
	with := func(f fault.Fault) blob.Store {
		return fault.Blob(bare, fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: f}))
	}
	u := blobtest.StartUpload(t, bare, "uploads/b", 3)
	wantKind(t, u.Put(with(fault.Repeat), 1), queue.KindExists)
	wantKind(t, with(fault.FailBefore).AbortMultipart(t.Context(), u.Multipart), queue.KindUnavailable)
	_, err = u.Complete(with(fault.FailAfter))
	wantKind(t, err, queue.KindOutcomeUnknown)
	if _, err := bare.Head(t.Context(), u.Key); err != nil {
		t.Error(err)
	}
}

type iotestError struct{}

func (iotestError) Read([]byte) (int, error) { return 0, errors.New("the source broke") }

type presigning struct{ blob.Store }

func (presigning) PresignPut(context.Context, string, blob.Expected, time.Time) (blob.Request, error) {
	return blob.Request{Method: "PUT"}, nil
}

func (p presigning) PresignPart(ctx context.Context, up blob.Multipart, _ int, want blob.Expected, expires time.Time) (blob.Request, error) {
	return p.PresignPut(ctx, up.Key, want, expires)
}

func (presigning) RequiresMD5() bool { return false }

func (presigning) PresignGet(context.Context, string, string, time.Time) (blob.Request, error) {
	return blob.Request{Method: "GET"}, nil
}

func TestBlobKeepsPresigner(t *testing.T) {
	plan := fault.NewPlan(fault.Options{})
	if _, ok := fault.Blob(newBlob(), plan).(blob.Presigner); ok {
		t.Error("the wrapper of a plain store is a Presigner")
	}
	if _, ok := fault.Blob(presigning{newBlob()}, plan).(blob.Presigner); !ok {
		t.Error("the wrapper of a Presigner is not a Presigner")
	}
}
