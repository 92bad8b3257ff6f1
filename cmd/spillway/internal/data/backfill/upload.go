package backfill

import (
	"context"
	"iter"
	"sync"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxInlineBytes is the size above which a body is uploaded.
	maxInlineBytes = queue.DefaultMaxMessageBytes
	// maxUploads limits the uploads that run at once.
	maxUploads = 4
	// readAheadBytes limits the jobs that are held in memory behind an upload. One more job may exceed it.
	readAheadBytes = 32 << 20
)

// queuedJob is a job that is about to be sent.
type queuedJob struct {
	*job
	// uploaded is nil if the body goes inline. Otherwise it is closed once object or err is set.
	uploaded chan struct{}
	object   client.Object
	err      error
}

// size returns the bytes that the job holds in memory.
func (j *job) size() int { return len(j.Key) + len(j.Headers) + len(j.Body) + len(j.DedupID) }

// uploadAhead iterates over the jobs after the first skip, in order, and yields a large one when its body has been uploaded. Meanwhile it
// uploads those of the next jobs. An error ends the iteration, and its end cancels the uploads.
func (s *Sender) uploadAhead(ctx context.Context, skip uint64) iter.Seq2[*queuedJob, error] {
	return func(yield func(*queuedJob, error) bool) {
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var ahead []*queuedJob
		var uploads, bytes int
		yieldFirst := func() bool {
			first := ahead[0]
			ahead[0] = nil
			ahead = ahead[1:]
			bytes -= first.size()
			if first.uploaded != nil {
				<-first.uploaded
				uploads--
			}
			return yield(first, first.err) && first.err == nil
		}
		for next, err := range s.jobs.from(skip) {
			if err != nil {
				yield(nil, err)
				return
			}
			queued := &queuedJob{job: next}
			ahead = append(ahead, queued)
			bytes += next.size()
			if next.largeBody != nil || len(next.deadLetterID) > 0 {
				uploads++
				queued.uploaded = make(chan struct{})
				running.Go(func() {
					defer close(queued.uploaded)
					queued.object, queued.err = s.upload(ctx, next)
				})
			}
			for len(ahead) > 0 && (ahead[0].uploaded == nil || uploads == maxUploads || bytes >= readAheadBytes || len(ahead) >= requestJobs) {
				if !yieldFirst() {
					return
				}
			}
		}
		for len(ahead) > 0 {
			if !yieldFirst() {
				return
			}
		}
	}
}

func (s *Sender) upload(ctx context.Context, next *job) (client.Object, error) {
	c, topic := s.backfill.client, s.backfill.Name
	if next.largeBody != nil {
		return c.Upload(ctx, topic, next.largeBody, next.largeBody.Size())
	}
	id, err := queue.ParseMessageID(string(next.deadLetterID))
	if err != nil {
		return client.Object{}, err
	}
	deadLetter, err := c.GetMessage(ctx, s.jobs.deadLetterTopic, id)
	if err != nil {
		return client.Object{}, err
	}
	body, err := deadLetter.Open(ctx)
	if err != nil {
		return client.Object{}, err
	}
	defer body.Close() //nolint:errcheck // it was only read
	return c.Upload(ctx, topic, body, deadLetter.Size)
}
