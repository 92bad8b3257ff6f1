package rest

import (
	"bytes"
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file serves acks with results, and the uploads of large results.

// ackWithResults acknowledges the receipts that have a result, and then the others.
func (s *server) ackWithResults(c *requestContext, in *wire.ReceiptsRequest, progress consume.Progress) error {
	if err := validateCount("results", len(in.Results), queue.MaxBatchRecords); err != nil {
		return err
	}
	results, err := matchResults(in)
	if err != nil {
		return err
	}
	return s.respondPerReceipt(c, in.Receipts, queue.MaxReceipts, func(list *receiptList) ([]error, error) {
		s.sys.Consume.StoreLastProgress(c.Context(), c.topic, c.subscription, progress)
		for i := range results {
			results[i].Invalid = convertResult(&in.Results[i], &results[i])
		}
		errs, err := s.sys.Results.AckAll(c.Context(), c.topic, c.subscription, list.valid, results)
		for i := range errs {
			errs[i] = trimEntryPrefix(trimEntryPrefix(errs[i], "messages"), "references")
		}
		return errs, err
	})
}

// matchResults returns a Result with the receipt of each of in.Results. It rejects a request in which a job has two results, or is also
// part of another receipt, whose plain ack would take effect even if the result failed.
func matchResults(in *wire.ReceiptsRequest) ([]result.Result, error) {
	receipts := parseReceipts("receipts", in.Receipts).valid
	hasResult := make(map[queue.Receipt]bool, len(receipts))
	for _, r := range receipts {
		hasResult[r] = false
	}
	results := make([]result.Result, len(in.Results))
	for i := range in.Results {
		receipt, err := queue.ParseReceipt(in.Results[i].Receipt)
		var problem string
		switch repeated, listed := hasResult[receipt]; {
		case err != nil:
			problem = "is not a receipt"
		case !listed:
			problem = "must be one of receipts"
		case repeated:
			problem = "already has a result in this request"
		case receipt.Hi != receipt.Lo+1:
			problem = "must name one message"
		}
		if problem != "" {
			return nil, queue.Invalid(fmt.Sprintf("results[%d].receipt", i), nil, "%s", problem)
		}
		results[i].Receipt, hasResult[receipt] = receipt, true
	}
	byStart := func(a, b queue.Receipt) int {
		return cmp.Or(cmp.Compare(a.Segment, b.Segment), bytes.Compare(a.Claim[:], b.Claim[:]), cmp.Compare(a.Lo, b.Lo))
	}
	jobs := slices.DeleteFunc(slices.Clone(receipts), func(r queue.Receipt) bool { return !hasResult[r] })
	slices.SortFunc(jobs, byStart)
	for _, r := range receipts {
		i, _ := slices.BinarySearchFunc(jobs, r, byStart)
		if !hasResult[r] && i < len(jobs) && jobs[i].Segment == r.Segment && jobs[i].Claim == r.Claim && jobs[i].Lo < r.Hi {
			return nil, queue.Invalid("receipts", nil, "has a receipt for several messages, of which one also has a result")
		}
	}
	return results, nil
}

// convertResult converts all of a result but its receipt. Field names in errors are relative to the result.
func convertResult(in *wire.ResultIn, out *result.Result) (err error) {
	switch {
	case in.Object == "" && (in.Size != nil || in.Checksum != ""):
		return queue.Invalid("object", nil, "is required with size or checksum")
	case in.Object == "":
		out.Body, err = bodyOf(in.Body, in.BodyBase64)
	case in.Body != nil || in.BodyBase64 != nil:
		return queue.Invalid("object", nil, "cannot be combined with body or body_base64")
	case in.Checksum != "" && in.Size == nil:
		return queue.Invalid("size", nil, "is required with a checksum")
	default:
		out.Object, out.Checked = in.Object, in.Size != nil
		out.Expected, err = expectedOf(in.Size, in.Checksum)
		err = cmp.Or(blob.ValidateKey("object", in.Object), err)
	}
	out.Headers = in.Headers
	return cmp.Or(err, queue.ValidateHeaders("headers", in.Headers))
}

// uploadResult serves an extension with a step of an upload.
func (s *server) uploadResult(c *requestContext, in *wire.ExtendRequest, visibility time.Duration) error {
	if err := validateOneStep(in.Upload); err != nil {
		return renameField(err, "body", "upload")
	}
	var upload *wire.UploadsAnswer
	results, err := s.perReceipt(c, in.Receipts, 1, func(r *receiptList) ([]error, error) {
		return s.sys.Results.UploadAtIssuers(c.Context(), c.topic, c.subscription, r.valid[0], visibility, func(u produce.Uploader) (err error) {
			upload, err = s.uploadStep(c, u, in.Upload)
			return err
		})
	})
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, wire.ReceiptsAnswer{Results: results, Upload: upload})
}
