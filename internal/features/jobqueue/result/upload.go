package result

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// repeatUploadPeriod is how long after a result was stored its upload can be repeated. Clients retry for queue.MaxJobTimeout.
const repeatUploadPeriod = 2 * queue.MaxJobTimeout

// UploadAtIssuers is Upload within consume.Service.AtIssuers. Without an extension, it then tries RepeatUpload.
func (s *Service) UploadAtIssuers(
	ctx context.Context, topic, subscription string, receipt queue.Receipt, visibility time.Duration, step func(produce.Uploader) error,
) ([]error, error) {
	receipts := []queue.Receipt{receipt}
	errs, err := s.Consume.AtIssuers(ctx, topic, subscription, receipts, func(at *consume.Service, _ []queue.Receipt, _ []int) ([]error, error) {
		receiptErr, err := s.Upload(ctx, at, topic, subscription, receipt, visibility, step)
		return []error{receiptErr}, err
	})
	if err != nil || visibility != 0 || queue.CodeOf(errs[0]) != queue.CodeClaimLost {
		return errs, err
	}
	// Only now, because a live claim at a former topic goes before a result at the present one.
	return s.Consume.AtIssuers(ctx, topic, subscription, receipts, func(at *consume.Service, _ []queue.Receipt, _ []int) ([]error, error) {
		receiptErr, err := s.RepeatUpload(ctx, at, topic, subscription, receipt, step)
		return []error{receiptErr}, err
	})
}

// Upload calls step with an Uploader for the result of a receipt's job, if the claim is live. Unless visibility is 0, it first
// extends the claim. consumer is as for AckAs.
//
// receiptErr is CodeClaimLost, CodeJobCancelled, CodeNoResultTopic, CodeResultTopicUnavailable, Invalid or the store's. err is an error of step, or of
// the whole request as for consume.Service.Extend.
func (s *Service) Upload(
	ctx context.Context, consumer *consume.Service, topic, subscription string, receipt queue.Receipt, visibility time.Duration,
	step func(produce.Uploader) error,
) (receiptErr, err error) {
	if receipt.Hi != receipt.Lo+1 {
		return queue.Invalid("receipts", nil, "must name one message, because upload is set"), nil
	}
	m, sub, err := openSubscription(ctx, consumer, topic, subscription)
	if err != nil {
		return nil, err
	}
	errs, err := consumer.ConfirmClaims(ctx, topic, subscription, []queue.Receipt{receipt}, visibility)
	if err != nil {
		return nil, err
	}
	if errs[0] != nil {
		return errs[0], nil
	}
	target, receiptErr := s.open(ctx, m, sub)
	if receiptErr != nil {
		return receiptErr, nil
	}
	owner := uploadOwner(sub, queue.MessageID{Segment: receipt.Segment, Offset: receipt.Lo})
	err = step(s.Produce.UploaderFor(target, owner))
	s.Refusals.noteUpload(target.ID(), owner, err)
	err = asUnavailable(err)
	if queue.CodeOf(err) == queue.CodeResultTopicUnavailable {
		return err, nil
	}
	return nil, err
}

// RepeatUpload is Upload for a receipt that Upload has refused with CodeClaimLost. A client that repeats an ack uploads its result
// again, so if the job has ended with a recent result, step may upload an object of that size, which the ack then compares.
// Otherwise receiptErr is that of an ack with a result.
func (s *Service) RepeatUpload(
	ctx context.Context, consumer *consume.Service, topic, subscription string, receipt queue.Receipt, step func(produce.Uploader) error,
) (receiptErr, err error) {
	errs, err := consumer.ConfirmDone(ctx, topic, subscription, []queue.Receipt{receipt})
	if err != nil {
		return nil, err
	}
	if errs[0] != nil {
		return errs[0], nil
	}
	m, sub, err := openSubscription(ctx, consumer, topic, subscription)
	if err != nil {
		return nil, err
	}
	a := &ack{Service: s, consumer: consumer, topic: topic, source: m, sub: sub}
	j := &endedJob{entry: &entry{Result: Result{Receipt: receipt}}, created: sub.Created}
	a.readJobs(ctx, []*entry{j.entry})
	if j.err == nil {
		a.confirm(ctx, j)
	}
	if j.result == nil {
		return j.err, nil
	}
	if consumer.Clock.Millis().Sub(j.result.created) > repeatUploadPeriod {
		return unknown.err(j.JobID()), nil
	}
	target, err := s.Catalog.OpenReference(ctx, m, sub, record.RoleResult) // nothing is appended, so it may be sealed
	if err == nil {
		err = step(s.Produce.UploaderFor(target, uploadOwner(sub, j.JobID())).Restricted(func(size int64) error {
			if size != j.result.size {
				return otherResult.err(j.JobID())
			}
			return nil
		}))
	}
	err = asUnavailable(err)
	if code := queue.CodeOf(err); code == queue.CodeResultTopicUnavailable || code == queue.CodeClaimLost {
		return err, nil
	}
	return nil, err
}

// uploadOwner ties an upload to one job of one subscription. It omits the claim, which changes when an asynchronous job starts,
// and outlasts a seek that keeps the claim.
func uploadOwner(sub *record.Subscription, job queue.MessageID) string {
	const ownerBytes = 12
	sum := sha256.Sum256([]byte(string(cmp.Or(sub.FirstID, sub.ID)) + " " + job.String()))
	return hex.EncodeToString(sum[:ownerBytes])
}
