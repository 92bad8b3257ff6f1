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
	"github.com/spillway-mq/spillway/internal/features/result"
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
		receipts := list.valid
		outcomes := make(map[queue.Receipt]error, len(receipts))
		var valid []result.Result
		for i := range results {
			r := &results[i]
			outcomes[r.Receipt] = convertResult(&in.Results[i], r)
			if outcomes[r.Receipt] == nil {
				valid = append(valid, *r)
			}
		}
		if len(valid) > 0 {
			errs, err := s.sys.Results.Ack(c.Context(), c.topic, c.subscription, valid)
			if err != nil {
				return nil, err
			}
			for i, err := range errs {
				outcomes[valid[i].Receipt] = trimEntryPrefix(trimEntryPrefix(err, "messages"), "references")
			}
		}
		plain := slices.DeleteFunc(slices.Clone(receipts), func(r queue.Receipt) bool { _, ok := outcomes[r]; return ok })
		if len(plain) > 0 {
			errs, err := s.sys.Consume.AckAtIssuers(c.Context(), c.topic, c.subscription, plain)
			if err != nil && len(valid) == 0 {
				return nil, err
			}
			for i, r := range plain { // an error of the whole request would hide the results that are stored
				outcomes[r] = err
				if err == nil {
					outcomes[r] = errs[i]
				}
			}
		}
		errs := make([]error, len(receipts))
		for i, r := range receipts {
			errs[i] = outcomes[r]
		}
		return errs, nil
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
	switch {
	case in.References || in.Start != "" || len(in.Progress) > 0:
		return queue.Invalid("upload", nil, "cannot be combined with references, start or progress")
	case len(in.Receipts) != 1:
		return queue.Invalid("receipts", 1, "must have exactly one entry, because upload is set")
	}
	if err := validateOneStep(in.Upload); err != nil {
		return renameField(err, "body", "upload")
	}
	consumer, err := ConsumerName(c.Request, c.token())
	if err != nil {
		return err
	}
	r := parseReceipts("receipts", in.Receipts)
	out := wire.ReceiptsAnswer{Results: r.results}
	if len(r.valid) > 0 {
		step := func(u produce.Uploader) (err error) {
			out.Upload, err = s.uploadStep(c, u, in.Upload)
			return err
		}
		errs, err := s.sys.Consume.AtIssuers(c.Context(), c.topic, c.subscription, r.valid,
			func(at *consume.Service, receipts []queue.Receipt, _ []int) ([]error, error) {
				receiptErr, err := s.sys.Results.Upload(c.Context(), at, c.topic, c.subscription, receipts[0], visibility, step)
				return []error{receiptErr}, err
			})
		// Only now, because a live claim at a former topic goes before a result at the present one.
		if err == nil && visibility == 0 && queue.CodeOf(errs[0]) == queue.CodeClaimLost {
			errs, err = s.sys.Consume.AtIssuers(c.Context(), c.topic, c.subscription, r.valid,
				func(at *consume.Service, receipts []queue.Receipt, _ []int) ([]error, error) {
					receiptErr, err := s.sys.Results.RepeatUpload(c.Context(), at, c.topic, c.subscription, receipts[0], step)
					return []error{receiptErr}, err
				})
		}
		if err == nil {
			s.noteConsumer(c, consumer)
			err = r.setResults(c.w, errs)
		}
		if err != nil {
			return err
		}
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}
