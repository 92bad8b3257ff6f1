package result

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Upload calls step with an Uploader for the result of a receipt's job, if the claim is live. Unless visibility is 0, it first
// extends the claim. consumer is as for AckAs.
//
// receiptErr is CodeClaimLost, CodeNoResultTopic, CodeResultTopicUnavailable, Invalid or the store's. err is an error of step, or of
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
	err = asUnavailable(step(s.Produce.UploaderFor(target, owner)))
	if queue.CodeOf(err) == queue.CodeResultTopicUnavailable {
		return err, nil
	}
	return nil, err
}

// uploadOwner ties an upload to one job of one subscription. It omits the claim, which changes when an asynchronous job starts.
func uploadOwner(sub *record.Subscription, job queue.MessageID) string {
	const ownerBytes = 12
	sum := sha256.Sum256([]byte(string(sub.ID) + " " + job.String()))
	return hex.EncodeToString(sum[:ownerBytes])
}
