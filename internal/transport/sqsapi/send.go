package sqsapi

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxMessageBytes bounds a message with its attributes, and also the total of a batch.
	maxMessageBytes = sqsqueue.MaxMessageBytes
	maxDelaySeconds = sqsqueue.MaxDelaySeconds
	notForThisType  = "The request include parameter that is not valid for this queue type"
)

// sendResult holds the response fields of a sent message.
type sendResult struct {
	identity                           sqsmsg.Identity
	attributesMD5, systemMD5, sequence string
	size                               int
}

func (c *request) sendMessage() error {
	entries, results := c.in.entry(), make([]sendResult, 1)
	if err := c.send(entries, results); err != nil || entries[0].err != nil {
		return cmp.Or(err, entries[0].err)
	}
	c.renderSendResult(&entries[0], &results[0])
	return nil
}

func (c *request) sendMessageBatch() error {
	if err := c.beginBatch(); err != nil {
		return err
	}
	results := make([]sendResult, maxEntries)
	if err := c.send(c.in.Entries, results); err != nil {
		return err
	}
	return c.renderBatch(func(i int) { c.renderSendResult(&c.in.Entries[i], &results[i]) })
}

func (c *request) renderSendResult(e *entry, s *sendResult) {
	scratch := make([]byte, 0, 64)
	c.out.bytes("MessageId", s.identity.AppendMessageID(scratch))
	c.out.bytes("MD5OfMessageBody", sqsmsg.AppendMD5(scratch, e.Body))
	c.out.text("MD5OfMessageAttributes", s.attributesMD5)
	c.out.text("MD5OfMessageSystemAttributes", s.systemMD5)
	c.out.text("SequenceNumber", s.sequence)
}

// send produces the valid entries in one produce request.
func (c *request) send(entries []entry, results []sendResult) error {
	if err := c.x.AdmitSend(c.q.name); err != nil {
		return err
	}
	delay, err := c.q.rules().Delay(c.ctx, c.Delay, c.Clock)
	if err != nil {
		return err
	}
	messages, entryIndexes, total := make([]produce.Message, 0, len(entries)), make([]int, 0, maxEntries), 0
	for i := range entries {
		e, result := &entries[i], &results[i] // #nosec G602 -- one result for each entry
		if err := c.checkFIFO(e); err != nil {
			return err
		}
		var m produce.Message
		m, e.err = c.message(i, e, delay, result)
		if e.err == nil {
			messages, entryIndexes = append(messages, m), append(entryIndexes, i)
		}
		total += result.size
	}
	if c.batch && total > maxMessageBytes {
		return errBatchTooLong.with("Batch requests cannot be longer than %d bytes. You have sent %d bytes.", maxMessageBytes, total)
	}
	if len(messages) == 0 {
		return nil
	}
	produced, err := c.Produce.Produce(c.ctx, produce.Request{
		Topic: c.q.name, Messages: messages,
		DedupSince: c.q.rules().DedupSince(), DedupBothScopes: c.q.rules().DedupBothScopes(c.Clock.Millis()),
	})
	for _, run := range produced.Runs {
		for k, i := range entryIndexes[run.First : run.First+run.Count] {
			s := &results[i]
			s.identity.ID, s.identity.Created = run.ID, run.Created
			s.identity.ID.Offset += queue.Offset(k)
			entries[i].err = run.Err
			if run.Err == nil && c.q.fifo() {
				s.identity.Mark = ""
				if run.Delayed != nil { // a duplicate must get the original's mark
					first := messages[run.First+k]
					first.DedupPerKey = first.DedupPerKey != run.OtherScope
					s.identity.Mark = c.q.rules().DelayedMark(i, &first, c.IDs)
				}
				s.sequence, entries[i].err = c.SequenceNumber(c.ctx, c.q.m, s.identity)
			}
		}
	}
	if c.q.fifo() && messages[0].Delay > 0 {
		time.Sleep(time.Millisecond) // delayed messages are ordered by time, so the caller's next one must be later
	}
	return err
}

// checkFIFO returns the FIFO errors that fail a whole batch.
func (c *request) checkFIFO(e *entry) error {
	switch {
	case !c.q.fifo():
	case e.Group == nil && c.batch:
		return errParameter.with("%s", missing("MessageGroupId"))
	case e.Group == nil:
		return missing("MessageGroupId")
	case e.DedupID == nil && c.q.attribute(attrContentDedup) != "true":
		return errParameter.with("The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly")
	case c.q.m.Topic.Config.DedupWindow == 0:
		return errUnsupported.with("The queue's topic has no dedup_window, which a FIFO queue needs.")
	}
	return nil
}

func (c *request) checkEntry(position int, e *entry) error {
	delay := valueOr(e.Delay, 0)
	switch {
	case len(e.Body) == 0 && c.batch:
		return errEmptyValue.with("No Value Found for SendMessageBatchRequestEntry.%d.MessageBody.", position+1)
	case len(e.Body) == 0:
		return missing("MessageBody")
	case !sqsmsg.IsText(e.Body):
		return errContents.with("Invalid binary character '#x%X' was found in the message body, "+allowedCharacters, awsapi.FirstForbidden(e.Body))
	case delay != 0 && c.q.fifo():
		return invalid("DelaySeconds", delay, notForThisType)
	case e.DedupID != nil && !c.q.fifo():
		return invalid("MessageDeduplicationId", string(e.DedupID), notForThisType)
	case delay > 0 && !c.q.m.Times().AllowsDelay():
		return errUnsupported.with("The queue's topic ignores delays; set its delays to allowed.")
	}
	return cmp.Or(
		checkRange("DelaySeconds", e.Delay, 0, maxDelaySeconds, "DelaySeconds must be >= 0 and <= 900"),
		checkToken("MessageGroupId", e.Group), checkToken("MessageDeduplicationId", e.DedupID),
	)
}

// message validates an entry and converts it to a message.
func (c *request) message(position int, e *entry, delay time.Duration, s *sendResult) (m produce.Message, _ error) {
	attributes, size, badAttribute := messageAttributes(e.MessageAttributes)
	system, badSystem := systemAttributes(e.SystemAttributes)
	s.size = size + len(e.Body)
	if err := cmp.Or(c.checkEntry(position, e), badAttribute, badSystem); err != nil {
		return m, err
	}
	if limit := c.q.rules().MaxBytes(); s.size > limit {
		problem := "are invalid"
		if c.batch {
			problem = "cannot be validated"
		}
		return m, errParameter.with("One or more parameters %s. Reason: Message must be shorter than %d bytes.", problem, limit)
	}
	s.attributesMD5, s.systemMD5 = sqsmsg.MD5(attributes), sqsmsg.MD5(system)
	awsapi.TrimNumbers(attributes)
	m.Headers, m.Body = sqsmsg.Encode(attributes, e.Body)
	m.Key = e.Group
	if c.q.fifo() {
		m.DedupID, m.DedupPerKey = string(e.DedupID), c.q.rules().DedupPerKey()
		if e.DedupID == nil {
			sum := sha256.Sum256(e.Body)
			m.DedupID = hex.EncodeToString(sum[:])
		}
	}
	// Always set the delay explicitly, so that no message is delayed without a mark while the queue's delay is
	// changing.
	m.Delay, m.HasDelay = delay, true
	if e.Delay != nil && !c.q.fifo() {
		m.Delay = seconds(*e.Delay)
	}
	if m.Delay > 0 {
		s.identity.Mark = c.q.rules().DelayedMark(position, &m, c.IDs)
		sqsqueue.SetHeader(&m, sqsmsg.HeaderDelayed, s.identity.Mark)
	}
	if len(system) > 0 {
		sqsqueue.SetHeader(&m, sqsmsg.HeaderTrace, string(system[0].Value))
	} else if trace := awsapi.Trace(c.x.Request); trace != "" {
		sqsqueue.SetHeader(&m, sqsmsg.HeaderTrace, trace)
	}
	if c.token != nil && c.token.Name != "" {
		sqsqueue.SetHeader(&m, sqsmsg.HeaderSender, c.token.Name)
	}
	return m, nil
}

// SequenceNumber returns the SequenceNumber of a message that was just stored in the topic m.
func (a *API) SequenceNumber(ctx context.Context, m *catalog.Map, i sqsmsg.Identity) (string, error) {
	if i.Mark != "" {
		return i.SequenceNumber(nil), nil
	}
	seg, err := m.Find(ctx, i.ID.Segment)
	// A split during the request may have created the segment. After one reload the cache has it for the other messages.
	for _, open := range [...]func(*catalog.Service, context.Context, string) (*catalog.Map, error){(*catalog.Service).Open, (*catalog.Service).Reload} {
		if seg != nil || err != nil {
			break
		}
		if m, err = open(a.Catalog, ctx, m.Name); err == nil {
			seg, err = m.Find(ctx, i.ID.Segment)
		}
	}
	if seg == nil {
		return "", err // err is nil for a duplicate of a message whose segment is gone
	}
	return i.SequenceNumber(seg), nil
}

func seconds(n int) time.Duration { return time.Duration(n) * time.Second }
