package s3blob

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	probeOp = "probe bucket"
	// probeContent is the content of a probe's objects.
	probeContent = "Spillway tests this bucket when it starts. This object can be deleted."
	// abandonedAfter is the age at which an object of another probe is deleted, because its process must have died.
	abandonedAfter = time.Hour
	// cleanupTimeout bounds the removal of the objects of a probe that failed.
	cleanupTimeout = 2 * time.Second
)

// probe is one run of Probe. Its keys share a random ID, so they are adjacent in a listing and no other probe uses them.
type probe struct {
	*Store
	// unused sorts before first and second, and holds an object only if the store accepts a wrong checksum.
	unused, first, second string
	// started is when the store, by its own clock, wrote the probe's first object.
	started time.Time
}

// Probe verifies that the store has the features that Spillway relies on: conditional writes, checksums, ranged reads,
// ordered listings and deletes. If one is missing, it returns an Invalid error that names it. Any other error means that
// a request failed.
//
// Probe sends about a dozen requests and writes only below blob.PrefixProbes, which nothing else reads. It deletes its
// objects, and those that a dead process has left. Several processes may probe a bucket at once.
//
// It is not a method, because the linker keeps exported methods, and the Lambda functions do not need it.
func Probe(ctx context.Context, s *Store) error {
	base := blob.PrefixProbes + s.ids.ID()
	p := &probe{Store: s, unused: base + "-0", first: base + "-1", second: base + "-2"}
	for _, step := range []func(context.Context) error{
		p.checkWrite, p.checkCondition, p.checkWrongChecksum, p.checkRange, p.checkListing, p.checkDelete,
	} {
		if err := step(ctx); err != nil {
			p.cleanUp(ctx)
			return p.explain(err)
		}
	}
	return nil
}

// checkWrite writes an object and expects its size and checksum back.
func (p *probe) checkWrite(ctx context.Context) error {
	if err := p.write(ctx, p.second); err != nil {
		return err
	}
	h, err := p.head(ctx, probeOp, p.second)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return p.unsupported("does not return an object right after it was written, so consumers would miss messages")
	case err != nil:
		return err
	case h.info.UnknownCRC32C || h.info.CRC32C != blob.CRC32C([]byte(probeContent)):
		return p.unsupported("does not return the CRC32C checksum of an object, so corrupted messages would go unnoticed")
	}
	p.started = h.info.Modified
	return nil
}

func (p *probe) checkCondition(ctx context.Context) error {
	err := p.write(ctx, p.second)
	if err == nil {
		return p.unsupported("ignores conditional writes (If-None-Match), so a message's body could be replaced after it was accepted")
	}
	if queue.Is(err, queue.KindExists) {
		return nil
	}
	return err
}

// checkWrongChecksum sends other bytes than those that the request's checksums describe.
func (p *probe) checkWrongChecksum(ctx context.Context) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	in := p.putInput(p.object(p.unused), []byte(probeContent))
	in.Body = strings.NewReader(strings.ToUpper(probeContent))
	w := &attemptTracker{}
	if _, err = p.client.PutObject(ctx, in, callOptions(w)); err == nil {
		return p.unsupported("accepts an object with a wrong checksum, so messages that are corrupted in transit would be stored")
	}
	// Stores use different codes for the mismatch.
	if status, _ := statusOf(err); status == http.StatusBadRequest {
		return nil
	}
	return call{ctx, probeOp, p.unused, reading}.fail(w, err)
}

// checkRange does not use Get, which reports a wrong range like a temporary failure.
func (p *probe) checkRange(ctx context.Context) (err error) {
	ctx, end := queue.StoreOperation(ctx, 0)
	defer end(&err)
	span := blob.Span{Pos: 9, Len: 5}
	w := &attemptTracker{}
	out, err := p.client.GetObject(ctx, &s3.GetObjectInput{
		Bucket: p.bucket, Key: &p.second, Range: aws.String("bytes=" + rangeOf(span)),
	}, callOptions(w))
	if err != nil {
		return call{ctx, probeOp, p.second, reading}.fail(w, err)
	}
	defer out.Body.Close() //nolint:errcheck // only read
	body := &stream{want: aws.ToInt64(out.ContentLength)}
	if body.validateRange(span, aws.ToString(out.ContentRange)) != nil {
		return p.unsupported("does not support ranged reads, which are needed to read a message from a larger object")
	}
	return nil
}

// checkListing pages through two objects that were written in reverse order. It starts after a key without an object,
// as a sweep does after it has deleted the last object of a page.
func (p *probe) checkListing(ctx context.Context) error {
	if err := p.write(ctx, p.first); err != nil {
		return err
	}
	after := p.unused
	for _, want := range []string{p.first, p.second} {
		page, err := p.List(ctx, blob.PrefixProbes, after, 1)
		for err == nil && page.More && len(page.Objects) == 0 {
			page, err = p.List(ctx, blob.PrefixProbes, page.Next(), 1)
		}
		if err != nil {
			return err
		}
		if len(page.Objects) != 1 || page.Objects[0].Key != want || want == p.first && !page.More {
			return p.unsupported("does not list new objects in key order from a given key, so unused objects would never be deleted")
		}
		after = want
	}
	return nil
}

// checkDelete deletes the probe's objects, together with any that dead processes have left.
func (p *probe) checkDelete(ctx context.Context) error {
	page, err := p.List(ctx, blob.PrefixProbes, "", queue.MaxPageSize)
	if err != nil {
		return err
	}
	keys := []string{p.first, p.second}
	for _, o := range page.Objects {
		if p.started.Sub(o.Modified) > abandonedAfter && blob.ValidateKey("key", o.Key) == nil {
			keys = append(keys, o.Key)
		}
	}
	if err := p.Delete(ctx, keys...); err != nil {
		return err
	}
	_, err = p.head(ctx, probeOp, p.second)
	if err == nil {
		return p.unsupported("still returns an object after it was deleted, so retention would free no space")
	}
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	return err
}

// object describes an object with probeContent under key.
func (p *probe) object(key string) object {
	o := p.newObject(probeOp, key)
	o.sum, o.sumKnown = blob.CRC32C([]byte(probeContent)), true
	return o
}

func (p *probe) write(ctx context.Context, key string) error {
	_, err := p.putWhole(ctx, p.object(key), []byte(probeContent))
	return err
}

// cleanUp deletes the objects of a probe that failed, even if it was canceled. A later probe deletes what remains.
func (p *probe) cleanUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = p.Delete(ctx, p.unused, p.first, p.second)
}

// unsupported returns the error for a store that lacks a feature. problem continues the words "the store".
func (p *probe) unsupported(problem string) error {
	return &queue.Error{
		Op: probeOp, Subject: *p.bucket, Kind: queue.KindInvalid,
		Message: "the store " + problem + ": upgrade it, or use another store such as Amazon S3, MinIO or SeaweedFS",
	}
}

// explain turns the failure of a request into an error that names the bucket and says what to do.
func (p *probe) explain(err error) error {
	status, code := statusOf(err)
	failed, ok := errors.AsType[*queue.Error](err)
	if !ok || failed.Subject == *p.bucket {
		return err
	}
	e := &queue.Error{Op: probeOp, Subject: *p.bucket, Kind: failed.Kind, Message: failed.Message, Err: failed.Err}
	switch {
	case status == http.StatusNotImplemented:
		return p.unsupported(fmt.Sprintf("does not implement a request that Spillway needs (%v)", failed.Err))
	case code == codeNoSuchBucket:
		e.Kind, e.Code, e.Message = queue.KindNotFound, queue.CodeNotFound, "it does not exist: create it, or correct its name"
	case status == http.StatusForbidden, status == http.StatusUnauthorized:
		e.Kind, e.Code = queue.KindDenied, queue.CodeUnauthorized
		e.Message = "the credentials were rejected, or may not list, get, put and delete objects below " + blob.PrefixProbes
	case e.Kind == queue.KindOutcomeUnknown:
		e.Kind = queue.KindUnavailable // the outcome of a probe's write does not matter
	}
	return e
}
